---
# Reactivates the previous release on all hosts at once, or on those selected by --limit. Use it when a release turns
# out to be bad after its rollout. See docs/maintenance.md.
- name: The inventory has a fleet
  ansible.builtin.import_playbook: playbooks/fleet.yml

- name: Run preflight checks
  hosts: vagus_controllers:vagus_nodes
  gather_facts: false
  become: true
  any_errors_fatal: true
  tasks:
    # Read only the names and skip validation: an error in the inventory must not block a rollback.
    - name: Read the node names
      vagus_fleet:
        do: names
      run_once: true
      register: _vagus_rollback_nodes

    - name: Check what is installed
      ansible.builtin.command:
        argv: ["{{ vagus_python | default('/usr/bin/python3') }}", /opt/vagus/install-release, --list]
      register: _vagus_rollback_installed
      changed_when: false
      check_mode: false

    - name: A previous release is installed
      ansible.builtin.assert:
        that: (_vagus_rollback_installed.stdout | from_json).previous is not none
        fail_msg: This host has no previous release. No host was changed.
        quiet: true

    - name: The controllers can roll back
      ansible.builtin.command:
        argv: ["{{ vagus_python | default('/usr/bin/python3') }}", /opt/vagus/install-release, --rollback, --check]
      changed_when: false
      check_mode: false
      when: inventory_hostname in groups.vagus_controllers

- name: Roll back the nodes, then the controllers
  hosts: vagus_nodes:vagus_controllers
  gather_facts: false
  become: true
  tasks:
    - name: The previous release is active
      ansible.builtin.command:
        argv: ["{{ vagus_python | default('/usr/bin/python3') }}", /opt/vagus/install-release, --rollback]
      register: _vagus_rollback_result
      changed_when: (_vagus_rollback_result.stdout | from_json).changed
      when: not ansible_check_mode

    - name: Show what happened to the settings
      ansible.builtin.debug:
        msg: "{{ (_vagus_rollback_result.stdout | from_json).notes }}"
      when:
        - not ansible_check_mode
        - (_vagus_rollback_result.stdout | from_json).notes is defined

    - name: Read the active release
      ansible.builtin.set_fact:
        _vagus_rollback_version: "{{ (_vagus_rollback_result.stdout | from_json).active }}"
      when: not ansible_check_mode

    - name: The services run the previous release
      ansible.builtin.include_tasks: tasks/restart.yml
      loop: "{{ agents + controllers }}"
      loop_control:
        loop_var: vagus_rollout_service
      vars:
        agents: "{{ ['vagus-agent'] if inventory_hostname in groups.vagus_nodes else [] }}"
        controllers: "{{ ['vagus-controller'] if inventory_hostname in groups.vagus_controllers else [] }}"
      when: _vagus_rollback_result is changed # noqa: no-handler

# Query the controller on its own host, even if --limit excludes that host. Only this play detects a failed restart.
- name: Verify the rollback
  hosts: vagus_nodes:vagus_controllers
  gather_facts: false
  become: true
  tasks:
    - name: The nodes report with the previous release
      vagus_rollout:
        state: wait
        versions: "{{ dict(names | zip(inventory_names | map('extract', hostvars, '_vagus_rollback_version'))) }}"
        url: "{{ vagus_api_url | default(omit) }}"
        token_file: "{{ vagus_api_token_file | default(omit) }}"
      vars:
        rolled_back: "{{ groups.vagus_nodes | map('extract', hostvars) | selectattr('_vagus_rollback_version', 'defined') }}"
        inventory_names: "{{ rolled_back | map(attribute='inventory_hostname') }}"
        names: "{{ inventory_names | map('extract', _vagus_rollback_nodes.names) }}"
      delegate_to: "{{ groups.vagus_controllers | first }}"
      run_once: true
      register: _vagus_rollback_health
      when: not ansible_check_mode

    - name: The fleet is healthy
      ansible.builtin.assert:
        that: _vagus_rollback_health.healthy
        fail_msg: "Rolled back, but problems remain: {{ _vagus_rollback_health.why | join('; ') }}"
        quiet: true
      run_once: true
      when: not ansible_check_mode
