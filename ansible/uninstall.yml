---
# Removes vagus: routing rules, routes, units, users, settings, state and the packages that it installed. The secrets
# file is kept. See docs/ansible.md.
# To remove only some hosts, use --limit, then delete them from the inventory and run site.yml.
- name: The inventory has a fleet
  ansible.builtin.import_playbook: playbooks/fleet.yml

- name: Check the fleet
  hosts: vagus_brokers:vagus_controllers:vagus_nodes
  gather_facts: false
  vars_prompt:
    - name: vagus_uninstall
      prompt: Type the fleet's name to remove it from these hosts
      private: false
  tasks:
    # Check this separately, because the next task uses no_log, which also hides its error messages.
    - name: Inventory and secrets file can be read
      vagus_fleet:
        do: read
        what: [secrets]
      run_once: true

    - name: Work out each host's configuration
      ansible.builtin.import_tasks: roles/vagus_common/tasks/plan.yml

    - name: The removal is confirmed
      ansible.builtin.assert:
        that: vagus_uninstall == _vagus_common_plan.fleet
        fail_msg: "{{ vagus_uninstall }} is not the fleet's name: nothing was removed"
        quiet: true
      any_errors_fatal: true

- name: Remove the agents first
  hosts: vagus_nodes
  gather_facts: false
  tasks:
    - name: The agent is removed
      ansible.builtin.import_role:
        name: vagus_agent
        tasks_from: uninstall

- name: Remove the controllers
  hosts: vagus_controllers
  gather_facts: false
  tasks:
    - name: The controller is removed
      ansible.builtin.import_role:
        name: vagus_controller
        tasks_from: uninstall

- name: Remove the broker
  hosts: vagus_brokers
  gather_facts: false
  tasks:
    - name: The broker is removed
      ansible.builtin.import_role:
        name: vagus_broker
        tasks_from: uninstall

- name: Remove the backup network
  hosts: vagus_nodes
  gather_facts: false
  tasks:
    - name: The tunnel is removed
      ansible.builtin.import_role:
        name: vagus_backup
        tasks_from: uninstall

- name: Remove the shared files
  hosts: vagus_brokers:vagus_controllers:vagus_nodes
  gather_facts: false
  tasks:
    - name: Packages, settings and releases are removed
      ansible.builtin.import_role:
        name: vagus_common
        tasks_from: uninstall
