---
- name: Check whether wg-quick manages the backup's interface
  ansible.builtin.stat:
    path: /etc/systemd/system/multi-user.target.wants/wg-quick@{{ _vagus_common_plan.vars.vagus_backup_interface }}.service
  register: _vagus_backup_wg_quick

- name: The backup's interface is free for vagus
  ansible.builtin.assert:
    that: not _vagus_backup_wg_quick.stat.exists
    fail_msg: >-
      wg-quick manages {{ _vagus_common_plan.vars.vagus_backup_interface }} on this host. Run
      `sudo systemctl disable --now wg-quick@{{ _vagus_common_plan.vars.vagus_backup_interface }}` there and run site.yml
      again, or choose another vagus_backup_interface
    quiet: true

- name: The kernel has WireGuard, or wireguard-go is allowed
  ansible.builtin.assert:
    that: _vagus_common_facts | vagus_has_wireguard or _vagus_common_plan.vars.vagus_backup_userspace
    fail_msg: >-
      The kernel has no WireGuard, and vagus_backup_userspace is false: load the module, or set it to true to use
      wireguard-go
    quiet: true

- name: Install wireguard-go if the kernel has no WireGuard
  ansible.builtin.include_role:
    name: vagus_common
    tasks_from: packages
  vars:
    vagus_common_packages: [wireguard-go]
  when: not _vagus_common_facts | vagus_has_wireguard
