---
- name: Run preflight checks
  ansible.builtin.include_tasks: preflight.yml
  when: _vagus_common_plan is not defined

- name: The release is installed and active
  ansible.builtin.import_tasks: install.yml
