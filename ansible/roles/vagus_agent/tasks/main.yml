---
- name: Run preflight checks and install
  ansible.builtin.include_role:
    name: vagus_common
    rolespec_validate: false

- name: Tailscale is set up for vagus
  ansible.builtin.import_tasks: tailscale.yml
  when: _vagus_common_plan.vars.vagus_tailscale

- name: Configure
  ansible.builtin.import_tasks: configure.yml
