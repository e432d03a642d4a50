---
- name: The tunnel is stopped and disabled
  ansible.builtin.command: # noqa: command-instead-of-module
    argv: [systemctl, disable, --now, vagus-tunnel.service]
    removes: /etc/systemd/system/vagus-tunnel.service

- name: The tunnel's unit is removed
  ansible.builtin.file:
    path: /etc/systemd/system/vagus-tunnel.service
    state: absent
