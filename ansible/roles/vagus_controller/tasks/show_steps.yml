---
# The steps are only advice, so a failure shows nothing.
- name: Ask the controller what an upgrade has left to do
  ansible.builtin.command:
    argv:
      - /opt/vagus/current/bin/vagusctl
      - --url={{ _vagus_common_plan.controller.url }}
      - --token-file={{ _vagus_common_plan.controller.token_file }}
      - upgrade
      - --steps
  register: _vagus_controller_steps
  changed_when: false
  failed_when: false
  run_once: true

- name: Show what is left to do
  ansible.builtin.debug:
    msg: "{{ _vagus_controller_steps.stdout | trim }}"
  # Without steps, the output is a single line.
  when: _vagus_controller_steps.rc == 0 and _vagus_controller_steps.stdout_lines | length > 1
  run_once: true
