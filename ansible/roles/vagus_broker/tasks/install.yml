---
- name: Mosquitto is installed
  ansible.builtin.include_role:
    name: vagus_common
    tasks_from: packages
  vars:
    vagus_common_packages: [mosquitto]

- name: Debian's mosquitto service is disabled if vagus installed it
  ansible.builtin.systemd_service:
    name: mosquitto.service
    state: stopped
    enabled: false
  when:
    - _vagus_common_installed_packages is defined
    - _vagus_common_installed_packages is changed
