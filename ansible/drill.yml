---
# Runs a drill through the controller's API: rehearses failover and failback pair by pair, and prints the result.
#   ansible-playbook drill.yml                              the whole fleet
#   ansible-playbook drill.yml -e vagus_drill_pair=a--b     one pair
#   ansible-playbook drill.yml -e vagus_drill_site=tokyo    pairs with a node at that site
- name: The inventory has a fleet
  ansible.builtin.import_playbook: playbooks/fleet.yml

- name: Rehearse failover and failback
  hosts: vagus_controllers[0]
  gather_facts: false
  become: true
  tasks:
    # Validate first: a misspelled variable name would be ignored, and the whole fleet would be drilled.
    - name: The inventory and its variables are valid
      vagus_fleet:
        do: read

    - name: Only one drill target is set
      ansible.builtin.assert:
        that: not (vagus_drill_pair | default('') and vagus_drill_site | default(''))
        fail_msg: Set either vagus_drill_pair or vagus_drill_site, not both.
        quiet: true

    - name: Traffic moves to the backup and back
      vagus_drill:
        scope: "{{ 'pair' if vagus_drill_pair | default('') else 'site' if vagus_drill_site | default('') else 'fleet' }}"
        target: "{{ vagus_drill_pair | default('') or vagus_drill_site | default('') }}"
        reason: "{{ vagus_drill_reason | default('') }}"
        url: "{{ vagus_api_url | default(omit) }}"
        token_file: "{{ vagus_api_token_file | default(omit) }}"
      register: _vagus_drill

    - name: Show the result
      ansible.builtin.debug:
        var: _vagus_drill.told
