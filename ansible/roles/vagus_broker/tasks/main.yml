---
- name: Run preflight checks
  ansible.builtin.include_role:
    name: vagus_common
    tasks_from: preflight
  when: _vagus_common_plan is not defined

- name: Install
  ansible.builtin.import_tasks: install.yml

- name: The broker is configured and running
  vagus_apply:
    role: broker
