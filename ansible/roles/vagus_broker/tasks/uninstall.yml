---
- name: Check for the broker's unit
  ansible.builtin.stat:
    path: /etc/systemd/system/vagus-broker.service
  register: _vagus_broker_unit

- name: The broker is stopped and disabled
  ansible.builtin.systemd_service:
    name: vagus-broker.service
    state: stopped
    enabled: false
  when: _vagus_broker_unit.stat.exists

- name: The service's unit and state are removed
  ansible.builtin.file:
    path: "{{ item }}"
    state: absent
  loop:
    - /etc/systemd/system/vagus-broker.service
    - /etc/systemd/system/vagus-broker.service.d
    - /var/lib/vagus-broker
