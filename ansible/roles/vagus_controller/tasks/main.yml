---
- name: Run preflight checks and install
  ansible.builtin.include_role:
    name: vagus_common
    rolespec_validate: false

- name: The release is available to nodes that use a join line
  ansible.builtin.include_tasks: joining.yml
  when: _vagus_common_plan.controller.join is defined

- name: Configure
  ansible.builtin.import_tasks: configure.yml
