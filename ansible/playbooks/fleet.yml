---
# Fails if the inventory is empty.
# With an unreadable inventory, Ansible only warns, skips every play and exits with success.
- name: Check the inventory
  hosts: localhost
  gather_facts: false
  tasks:
    - name: The inventory has hosts
      ansible.builtin.assert:
        that: groups.keys() | select('in', ['vagus_brokers', 'vagus_controllers', 'vagus_nodes']) | map('extract', groups) | flatten | length > 0
        fail_msg: >-
          The inventory has no hosts in vagus_brokers, vagus_controllers and vagus_nodes. Is it the right one (-i), and
          could Ansible read it? Start from ansible/inventory.example.
        quiet: true
