---
# Restarts a service on the active release, with the systemd unit of that release.
- name: The active release's unit is installed
  ansible.builtin.copy:
    src: /opt/vagus/current/{{ vagus_rollout_service }}.service
    dest: /etc/systemd/system/{{ vagus_rollout_service }}.service
    remote_src: true
    owner: root
    group: root
    mode: "0644"
  register: _vagus_rollout_unit
  ignore_errors: true
  ignore_unreachable: true

- name: The service is restarted
  ansible.builtin.systemd_service:
    name: "{{ vagus_rollout_service }}.service"
    state: restarted
    daemon_reload: true
  register: _vagus_rollout_restarted
  ignore_errors: true
  ignore_unreachable: true
