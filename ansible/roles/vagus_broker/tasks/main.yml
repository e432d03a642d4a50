---
- name: Run preflight checks
  ansible.builtin.include_role:
    name: vagus_common
    tasks_from: preflight
  when: _vagus_common_plan is not defined

- name: Install
  ansible.builtin.import_tasks: install.yml

- name: Configure
  ansible.builtin.import_tasks: configure.yml

- name: Run
  ansible.builtin.import_tasks: run.yml
