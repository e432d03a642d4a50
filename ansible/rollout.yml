---
# Upgrades the fleet to a new release: controllers first, then one node, a few nodes and the rest. Nodes that also run a
# controller go last. A batch is rolled back automatically unless the controller reports it healthy.
# See docs/maintenance.md.
- name: The inventory has a fleet
  ansible.builtin.import_playbook: playbooks/fleet.yml

- name: Run preflight checks
  hosts: vagus_brokers:vagus_controllers:vagus_nodes
  gather_facts: false
  become: true
  any_errors_fatal: true
  tasks:
    - name: Allow a different release to be active
      ansible.builtin.set_fact:
        vagus_activate: true

    - name: Check inventory, release, secrets and hosts
      ansible.builtin.import_role:
        name: vagus_common
        tasks_from: preflight

    - name: The first controller is part of this run
      ansible.builtin.assert:
        that: groups.vagus_controllers | first in ansible_play_hosts_all
        fail_msg: >-
          --limit excludes {{ groups.vagus_controllers | first }}, whose controller supervises the rollout: include it
        quiet: true
      run_once: true

    - name: The canary is a node
      ansible.builtin.assert:
        that: _vagus_common_plan.vars.vagus_rollout_canary in [''] + groups.vagus_nodes
        fail_msg: >-
          vagus_rollout_canary is {{ _vagus_common_plan.vars.vagus_rollout_canary }}, which is not in vagus_nodes
        quiet: true
      run_once: true

    - name: Map nodes to hosts
      ansible.builtin.set_fact:
        _vagus_rollout_hosts: "{{ dict(names | zip(inventory_names)) }}"
      vars:
        inventory_names: "{{ groups.vagus_nodes | select('in', ansible_play_hosts_all) }}"
        names: "{{ inventory_names | map('extract', hostvars, ['_vagus_common_plan', 'node', 'name']) }}"
      run_once: true

    - name: The controller allows a rollout
      vagus_rollout:
        state: begin
        nodes: "{{ _vagus_rollout_hosts | list }}"
        version: "{{ _vagus_common_plan.version }}"
        canary: "{{ hostvars[canary]._vagus_common_plan.node.name if canary in _vagus_rollout_hosts.values() else '' }}"
        last: "{{ _vagus_rollout_hosts | dict2items | selectattr('value', 'in', central_hosts) | map(attribute='key') }}"
        force: "{{ _vagus_common_plan.vars.vagus_rollout_force }}"
        note: true
        url: "{{ api.url }}"
        token_file: "{{ api.token_file }}"
      vars:
        api: "{{ hostvars[groups.vagus_controllers | first]._vagus_common_plan.controller }}"
        canary: "{{ _vagus_common_plan.vars.vagus_rollout_canary }}"
        central_hosts: "{{ groups.vagus_controllers + groups.vagus_brokers }}"
      delegate_to: "{{ groups.vagus_controllers | first }}"
      run_once: true
      register: _vagus_rollout_readiness

    - name: List the nodes to upgrade, in order
      ansible.builtin.add_host:
        name: "{{ _vagus_rollout_hosts[item] }}"
        groups: _vagus_rollout_queue
      loop: "{{ _vagus_rollout_readiness.outdated }}"
      run_once: true
      changed_when: false

- name: Install the release next to the running one
  hosts: vagus_controllers:vagus_nodes
  gather_facts: false
  become: true
  any_errors_fatal: true
  tasks:
    - name: The release is installed but not active
      ansible.builtin.include_role:
        name: vagus_common
        tasks_from: install
      vars:
        vagus_common_activate: false

    - name: Units are saved with their releases
      ansible.builtin.include_tasks: tasks/save_units.yml
      when: not ansible_check_mode

# Skip controllers whose host also has an agent to upgrade. A host has only one active release, so both services are
# upgraded together in that node's batch.
- name: Upgrade the controllers, one by one
  hosts: vagus_controllers
  serial: 1
  gather_facts: false
  become: true
  any_errors_fatal: true
  tasks:
    - name: Read the controller's version
      vagus_rollout:
        state: begin
        force: "{{ _vagus_common_plan.vars.vagus_rollout_force }}"
        url: "{{ _vagus_common_plan.controller.url }}"
        token_file: "{{ _vagus_common_plan.controller.token_file }}"
      register: _vagus_rollout_readiness

    - name: The controller is upgraded, or rolled back
      ansible.builtin.include_tasks: tasks/rollout_batch.yml
      vars:
        vagus_rollout_services: [vagus-controller]
        vagus_rollout_nodes: []
        vagus_rollout_controller: "{{ _vagus_common_plan.version }}"
        vagus_rollout_supervisor: "{{ inventory_hostname }}"
      when:
        - _vagus_rollout_readiness.controller_version != _vagus_common_plan.version
        - inventory_hostname not in groups._vagus_rollout_queue | default([])

- name: Upgrade the nodes, batch by batch
  hosts: _vagus_rollout_queue
  # This default must match vagus_rollout_batches in variables.yml.
  serial: "{{ vagus_rollout_batches | default(['1', '3', '100%']) | vagus_batches }}"
  gather_facts: false
  become: true
  any_errors_fatal: true
  tasks:
    - name: The batch is upgraded, or rolled back
      ansible.builtin.include_tasks: tasks/rollout_batch.yml
      vars:
        vagus_rollout_services: "{{ (['vagus-controller'] if inventory_hostname in groups.vagus_controllers else []) + ['vagus-agent'] }}"
        vagus_rollout_nodes: "{{ ansible_play_batch | map('extract', hostvars, ['_vagus_common_plan', 'node', 'name']) }}"
        vagus_rollout_controller: "{{ _vagus_common_plan.version if vagus_rollout_supervisor in ansible_play_batch else '' }}"
        vagus_rollout_supervisor: "{{ groups.vagus_controllers | first }}"

- name: Show what is left to do
  hosts: vagus_controllers[0]
  gather_facts: false
  become: true
  tasks:
    - name: Show the steps that are left after an upgrade
      ansible.builtin.include_role:
        name: vagus_controller
        tasks_from: show_steps
      when: not ansible_check_mode
