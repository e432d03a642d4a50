---
- name: Read the fleet's state from the controller
  ansible.builtin.command:
    argv:
      - /opt/vagus/current/bin/vagusctl
      - --url={{ _vagus_common_plan.controller.url }}
      - --token-file={{ _vagus_common_plan.controller.token_file }}
      - status
      - --json
  register: _vagus_controller_fleet
  changed_when: false
  check_mode: false

- name: Read the controller's plans
  ansible.builtin.command:
    argv:
      - /opt/vagus/current/bin/vagusctl
      - --url={{ _vagus_common_plan.controller.url }}
      - --token-file={{ _vagus_common_plan.controller.token_file }}
      - plans
      - --json
  register: _vagus_controller_plans
  changed_when: false
  check_mode: false

- name: No plan, failover or pause is active
  ansible.builtin.assert:
    that: _vagus_controller_blockers | length == 0 or _vagus_common_plan.vars.vagus_rotate_force
    fail_msg: "{{ _vagus_controller_blockers | join('; ') }}. Wait, or pass -e vagus_rotate_force=true"
    quiet: true
  vars:
    _vagus_controller_blockers: "{{ _vagus_controller_fleet | vagus_rotation_blockers(_vagus_controller_plans) }}"
