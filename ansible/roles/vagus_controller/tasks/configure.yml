---
- name: Read the controller's current settings
  ansible.builtin.slurp:
    src: /etc/vagus/controller.toml
  register: _vagus_controller_current_settings
  failed_when: false

- name: The controller is configured and running
  vagus_apply:
    role: controller
    restart: "{{ _vagus_common_facts | vagus_active != _vagus_common_plan.version }}"
    reloads: "{{ not _vagus_controller_current_settings | vagus_needs_restart(_vagus_common_plan.controller.toml, 'controller') }}"
