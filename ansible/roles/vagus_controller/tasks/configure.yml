---
- name: The settings that the controller has
  ansible.builtin.slurp:
    src: /etc/vagus/controller.toml
  register: _vagus_controller_before
  failed_when: false

- name: The controller has its keys, settings and units, and runs
  vagus_apply:
    role: controller
    restart: "{{ _vagus_common_seen | vagus_active != _vagus_common_plan.version }}"
    reloads: "{{ not _vagus_controller_before | vagus_needs_restart(_vagus_common_plan.controller.toml, 'controller') }}"
