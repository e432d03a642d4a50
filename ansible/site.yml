---
# Sets up the whole fleet. Run it again whenever the inventory changes; see docs/ansible.md. No host is changed until
# all hosts and the whole inventory pass the preflight checks, so the roles skip their own variable validation.
- name: The inventory has a fleet
  ansible.builtin.import_playbook: playbooks/fleet.yml

- name: Check the whole fleet
  hosts: vagus_brokers:vagus_controllers:vagus_nodes
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Run preflight checks
      ansible.builtin.import_role:
        name: vagus_common
        tasks_from: preflight

- name: Prepare the backup network
  hosts: vagus_nodes
  gather_facts: false
  tasks:
    - name: The node has WireGuard
      ansible.builtin.import_role:
        name: vagus_backup
        rolespec_validate: false

- name: Set up the broker
  hosts: vagus_brokers
  gather_facts: false
  tasks:
    - name: The broker is installed and running
      ansible.builtin.import_role:
        name: vagus_broker
        rolespec_validate: false

- name: Set up the controllers
  hosts: vagus_controllers
  gather_facts: false
  tasks:
    - name: The controller is installed and running
      ansible.builtin.import_role:
        name: vagus_controller
        rolespec_validate: false

- name: Set up the nodes
  hosts: vagus_nodes
  gather_facts: false
  tasks:
    - name: The backup network and the agent are running
      ansible.builtin.import_role:
        name: vagus_agent
        rolespec_validate: false

- name: Verify that the nodes report
  hosts: vagus_controllers
  gather_facts: false
  tasks:
    - name: Every node reports
      ansible.builtin.include_role:
        name: vagus_controller
        tasks_from: wait_for_nodes
      when: not ansible_check_mode

    - name: Show the nodes added with a join line
      ansible.builtin.debug:
        msg: >-
          {{ _vagus_common_plan.controller.strangers | join(', ') }}: added with a join line, and left unchanged.
          `sudo vagusctl nodes export NAME` on {{ inventory_hostname }} prints a node's inventory entry
      when: _vagus_common_plan.controller.strangers | default([]) | length > 0

    - name: Show the web page's address
      ansible.builtin.debug:
        msg:
          - >-
            {{ _vagus_common_plan.controller.url }} on {{ inventory_hostname }}; sign in as operator, with
            operator_password from the secrets file
          - "Back up the secrets file, {{ _vagus_common_plan.secrets_file }}: without it every node needs new keys"

    - name: Show the steps that are left after an upgrade
      ansible.builtin.include_role:
        name: vagus_controller
        tasks_from: show_steps
      when: not ansible_check_mode
