---
- name: Check for the controller's unit
  ansible.builtin.stat:
    path: /etc/systemd/system/vagus-controller.service
  register: _vagus_controller_unit

- name: The controller is stopped and disabled
  ansible.builtin.systemd_service:
    name: vagus-controller.service
    state: stopped
    enabled: false
  when: _vagus_controller_unit.stat.exists

- name: Check for the provisioning unit
  ansible.builtin.stat:
    path: /etc/systemd/system/vagus-provision.path
  register: _vagus_controller_path

- name: The provisioning unit is stopped and disabled
  ansible.builtin.systemd_service:
    name: vagus-provision.path
    state: stopped
    enabled: false
  when: _vagus_controller_path.stat.exists

- name: The service's unit and state are removed
  ansible.builtin.file:
    path: "{{ item }}"
    state: absent
  loop:
    - /etc/systemd/system/vagus-controller.service
    - /etc/systemd/system/vagus-controller.service.d
    - /etc/systemd/system/vagus-provision.path
    - /etc/systemd/system/vagus-provision.service
    - /var/lib/vagus-controller
