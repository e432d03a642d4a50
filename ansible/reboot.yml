---
# Reboots the nodes one by one, and the controllers' nodes last. Each waits until `vagusctl may-reboot` allows it, and
# must be fully up again before the next one starts. See docs/maintenance.md.
#   ansible-playbook reboot.yml                  the whole fleet
#   ansible-playbook reboot.yml --limit tokyo    one node
#   ansible-playbook reboot.yml -e vagus_reboot_only_if_needed=true
- name: The inventory has a fleet
  ansible.builtin.import_playbook: playbooks/fleet.yml

- name: Reboot the nodes, one by one
  hosts: vagus_nodes:!vagus_controllers:!vagus_brokers
  serial: 1
  gather_facts: false
  become: true
  any_errors_fatal: true
  tasks:
    - name: The node is rebooted
      ansible.builtin.import_tasks: tasks/reboot_node.yml

- name: Reboot the nodes that run a controller or a broker, one by one
  hosts: vagus_controllers:vagus_brokers:&vagus_nodes
  serial: 1
  gather_facts: false
  become: true
  any_errors_fatal: true
  tasks:
    - name: The node is rebooted
      ansible.builtin.import_tasks: tasks/reboot_node.yml
