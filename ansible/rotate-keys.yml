---
# Replaces the broker passwords, the fleet key and the node keys derived from it. See docs/ansible.md. Run it again to
# resume after an interruption: the secrets file keeps the new keys next to the current ones until every host has them.
- name: The inventory has a fleet
  ansible.builtin.import_playbook: playbooks/fleet.yml

- name: Check the whole fleet
  hosts: vagus_brokers:vagus_controllers:vagus_nodes
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: All hosts are part of this run
      ansible.builtin.assert:
        that: ansible_play_hosts_all | sort == groups.vagus_brokers | union(groups.vagus_controllers) | union(groups.vagus_nodes) | sort
        fail_msg: Keys are changed on all hosts at once; run it without --limit
        quiet: true
      run_once: true

    - name: Run preflight checks
      ansible.builtin.import_role:
        name: vagus_common
        tasks_from: preflight
      vars:
        vagus_common_rotates: true

- name: Check for activity that new keys would discard
  hosts: vagus_controllers
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: The fleet is idle
      ansible.builtin.import_role:
        name: vagus_controller
        tasks_from: require_idle

- name: Change passwords on the clients first
  hosts: vagus_controllers:vagus_nodes
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: The new keys are generated
      vagus_fleet:
        do: stage
      run_once: true

    - name: Work out each host's configuration
      ansible.builtin.import_tasks: roles/vagus_common/tasks/plan.yml
      vars:
        vagus_common_promoted: [passwords]

    # The client reads the password when it next connects. Its current connection is not affected.
    - name: The agent has its new password
      ansible.builtin.copy:
        content: "{{ _vagus_common_plan.node.password }}"
        dest: /etc/vagus/agent/mqtt-password
        owner: root
        group: vagus-agent
        mode: "0640"
      no_log: true
      when: inventory_hostname in groups.vagus_nodes

    - name: The controller has its new password
      ansible.builtin.copy:
        content: "{{ _vagus_common_plan.controller.password }}"
        dest: /etc/vagus/controller/mqtt-password
        owner: root
        group: vagus-controller
        mode: "0640"
      no_log: true
      when: inventory_hostname in groups.vagus_controllers

- name: Change passwords on the broker
  hosts: vagus_brokers
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Work out the broker's configuration
      ansible.builtin.import_tasks: roles/vagus_common/tasks/plan.yml
      vars:
        vagus_common_promoted: [passwords]

    - name: The broker has the new passwords
      ansible.builtin.copy:
        content: "{{ _vagus_common_plan.broker.passwords }}"
        dest: /etc/vagus/broker/passwords
        owner: vagus-broker
        group: vagus-broker
        mode: "0400"
      no_log: true

    # The reload disconnects clients that used an old password, and they reconnect. Reload even if the file is
    # unchanged: an interrupted run may have written the file without reloading the broker.
    - name: The broker loads the new passwords
      ansible.builtin.systemd_service:
        name: vagus-broker.service
        state: reloaded

- name: Commit the passwords once all nodes have reconnected
  hosts: vagus_controllers
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Every node has reconnected
      ansible.builtin.import_role:
        name: vagus_controller
        tasks_from: wait_for_nodes

    - name: The new passwords are saved as current
      vagus_fleet:
        do: promote
        what: [passwords]
      run_once: true

- name: Distribute the new fleet key
  hosts: vagus_controllers:vagus_nodes
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Work out each host's configuration
      ansible.builtin.import_tasks: roles/vagus_common/tasks/plan.yml
      vars:
        vagus_common_promoted: [fleet_key]

    - name: The node has its new keys
      ansible.builtin.copy:
        content: "{{ _vagus_common_plan.node['keys'] }}"
        dest: /etc/vagus/agent/keys.toml
        owner: root
        group: vagus-agent
        mode: "0640"
      no_log: true
      when: inventory_hostname in groups.vagus_nodes

    - name: The controller has the new fleet key and its list of issued keys
      ansible.builtin.copy:
        content: "{{ _vagus_common_plan.controller[item.entry] }}"
        dest: /etc/vagus/controller/{{ item.file }}
        owner: root
        group: vagus-controller
        mode: "0640"
      loop:
        - { file: fleet.key, entry: fleet_key }
        - { file: issued-keys.json, entry: issued_keys }
      no_log: true
      when: inventory_hostname in groups.vagus_controllers

    # Restart all hosts at once, because agents with different keys reject each other's probes. Restart even if the
    # files are unchanged: after an interrupted run, a service may still be using the old key.
    - name: Switch to the new fleet key
      ansible.builtin.command: # noqa: command-instead-of-module
        argv: "{{ ['systemctl', 'restart'] + agents + controllers }}"
      vars:
        agents: "{{ ['vagus-agent.service'] if inventory_hostname in groups.vagus_nodes else [] }}"
        controllers: "{{ ['vagus-controller.service'] if inventory_hostname in groups.vagus_controllers else [] }}"
      changed_when: true

- name: Commit the fleet key once all nodes have reconnected
  hosts: vagus_controllers
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Every node has reconnected
      ansible.builtin.import_role:
        name: vagus_controller
        tasks_from: wait_for_nodes

    - name: The new fleet key is saved as current
      vagus_fleet:
        do: promote
        what: [fleet_key]
      run_once: true
