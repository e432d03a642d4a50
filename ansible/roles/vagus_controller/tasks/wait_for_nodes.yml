---
- name: Every node reports
  ansible.builtin.command:
    argv:
      - /opt/vagus/current/bin/vagusctl
      - --url={{ _vagus_common_plan.controller.url }}
      - --token-file={{ _vagus_common_plan.controller.token_file }}
      - nodes
      - --json
  register: _vagus_controller_nodes
  until: _vagus_controller_nodes | vagus_silent_nodes(_vagus_controller_expected_nodes) | length == 0
  retries: 30
  delay: 2
  changed_when: false
  failed_when: false
  vars: &expected_nodes
    _vagus_controller_expected_nodes: >-
      {{ groups.vagus_nodes | map('extract', hostvars) | selectattr('_vagus_common_plan', 'defined')
      | map(attribute='_vagus_common_plan') | selectattr('node', 'defined') | map(attribute='node.name') | list }}

- name: No node is silent
  ansible.builtin.assert:
    that: _vagus_controller_nodes | vagus_silent_nodes(_vagus_controller_expected_nodes) | length == 0
    fail_msg: "{{ _vagus_controller_nodes | vagus_silent_nodes(_vagus_controller_expected_nodes) | join('; ') }}"
    quiet: true
  vars: *expected_nodes
