---
- name: The service addresses are set
  ansible.builtin.systemd_service:
    name: vagus-addresses.service
    state: started
    enabled: true
    daemon_reload: true
  when:
    - _vagus_common_plan.vars.vagus_service_addresses_manage
    - not ansible_check_mode

- name: The service restarts if the release changed
  ansible.builtin.debug:
    msg: The release is {{ _vagus_common_plan.version }}.
  changed_when: _vagus_common_seen | vagus_active != _vagus_common_plan.version
  notify: Restart vagus-agent

- name: Apply pending changes
  ansible.builtin.meta: flush_handlers

- name: The agent is running and enabled
  ansible.builtin.systemd_service:
    name: vagus-agent.service
    state: started
    enabled: true
    daemon_reload: true
  when: not ansible_check_mode
