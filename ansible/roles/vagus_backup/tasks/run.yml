---
# Runs after agent.toml is replaced. An interface that wg-quick made is adopted with its peers and sessions.
- name: The tunnel is running and enabled
  ansible.builtin.systemd_service:
    name: vagus-tunnel.service
    state: "{{ 'reloaded' if _vagus_backup_key is changed or _vagus_backup_change == 'reload' else 'started' }}"
    enabled: true
    daemon_reload: true
  when: not ansible_check_mode

- name: The wg-quick unit of an earlier release is retired
  ansible.builtin.script:
    cmd: retire-wg-quick {{ _vagus_common_plan.vars.vagus_backup_interface | quote }}
    removes: /etc/systemd/system/multi-user.target.wants/wg-quick@{{ _vagus_common_plan.vars.vagus_backup_interface }}.service

- name: Read the interface's state
  ansible.builtin.command:
    argv: [ip, -json, address, show, dev, "{{ _vagus_common_plan.vars.vagus_backup_interface }}"]
  register: _vagus_backup_interface
  changed_when: false
  failed_when: false
  when: not ansible_check_mode

- name: An interface that is missing or differs from the inventory is recreated
  ansible.builtin.systemd_service:
    name: vagus-tunnel.service
    state: restarted
  when:
    - not ansible_check_mode
    - >-
      _vagus_backup_interface.rc != 0
      or not _vagus_backup_interface | vagus_has_addresses(_vagus_common_plan.tunnel.addresses, _vagus_common_plan.tunnel.mtu)
  notify: Restart vagus-agent
