---
- name: Apply pending changes
  ansible.builtin.meta: flush_handlers

- name: The broker is running and enabled
  ansible.builtin.systemd_service:
    name: vagus-broker.service
    state: started
    enabled: true
    daemon_reload: true
  when: not ansible_check_mode
