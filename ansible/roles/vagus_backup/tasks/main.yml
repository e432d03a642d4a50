---
# This role only installs software. The tunnel is part of the agent's settings, so the vagus_agent role sets it up.
- name: Run preflight checks
  ansible.builtin.include_role:
    name: vagus_common
    tasks_from: preflight
  when: _vagus_common_plan is not defined

- name: Install
  ansible.builtin.import_tasks: install.yml
  when: _vagus_common_plan.tunnel is defined
