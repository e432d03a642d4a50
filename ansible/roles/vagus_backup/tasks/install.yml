---
- name: The release manages WireGuard peers
  ansible.builtin.assert:
    that: _vagus_common_plan.version is version('0.3', '>=')
    fail_msg: >-
      vagus_release_dir is release {{ _vagus_common_plan.version }}, and this site.yml needs 0.3 or newer. Upgrade with
      rollout.yml first, or run site.yml from the source tree of {{ _vagus_common_plan.version }}. No host was changed.
    quiet: true
  run_once: true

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
