---
- name: The controller has a user
  ansible.builtin.include_role:
    name: vagus_common
    tasks_from: user
  vars:
    vagus_common_user: vagus-controller

- name: The controller's secrets directory exists
  ansible.builtin.file:
    path: /etc/vagus/controller
    state: directory
    owner: root
    group: "{{ _vagus_common_service }}"
    mode: "0750"

- name: The controller has the fleet key, and the operator's password
  ansible.builtin.copy:
    content: "{{ item.content }}"
    dest: /etc/vagus/controller/{{ item.name }}
    owner: root
    group: "{{ _vagus_common_service }}"
    mode: "0640"
  loop:
    - {name: fleet.key, content: "{{ _vagus_common_plan.controller.fleet_key }}"}
    - {name: operator-password, content: "{{ _vagus_common_plan.controller.operator_password }}"}
  no_log: true
  notify: Restart vagus-controller

# It is read at each connection: nothing need be told.
- name: The controller has its broker password
  ansible.builtin.copy:
    content: "{{ _vagus_common_plan.controller.password }}"
    dest: /etc/vagus/controller/mqtt-password
    owner: root
    group: "{{ _vagus_common_service }}"
    mode: "0640"
  no_log: true

- name: The broker's CA certificate is installed
  ansible.builtin.copy:
    content: "{{ _vagus_common_plan.ca }}"
    dest: /etc/vagus/ca.pem
    owner: root
    group: root
    mode: "0644"

- name: The controller has its unit
  ansible.builtin.copy:
    src: "{{ _vagus_common_plan.release_dir }}/systemd/vagus-controller.service"
    dest: /etc/systemd/system/vagus-controller.service
    owner: root
    group: root
    mode: "0644"
  notify: Restart vagus-controller

- name: The controller has a restart backoff
  ansible.builtin.include_role:
    name: vagus_common
    tasks_from: backoff
  vars:
    vagus_common_unit: vagus-controller

- name: Read the controller's current settings
  ansible.builtin.slurp:
    src: /etc/vagus/controller.toml
  register: _vagus_controller_before
  failed_when: false

- name: The controller has its settings
  ansible.builtin.copy:
    content: "{{ _vagus_common_plan.controller.toml }}"
    dest: /etc/vagus/controller.toml
    owner: root
    group: "{{ _vagus_common_service }}"
    mode: "0640"
    validate: /opt/vagus/current/bin/vagus-controller check-config --no-files --config %s
  notify: >-
    {{ 'Restart' if _vagus_controller_before | vagus_needs_restart(_vagus_common_plan.controller.toml, 'controller')
    else 'Reload' }} vagus-controller
