---
- name: The broker has a user
  ansible.builtin.include_role:
    name: vagus_common
    tasks_from: user
  vars:
    vagus_common_user: vagus-broker

- name: The broker's secrets directory exists
  ansible.builtin.file:
    path: /etc/vagus/broker
    state: directory
    owner: root
    group: "{{ _vagus_common_service }}"
    mode: "0750"

- name: The broker has its password file
  ansible.builtin.copy:
    content: "{{ _vagus_common_plan.broker.passwords }}"
    dest: /etc/vagus/broker/passwords
    owner: "{{ _vagus_common_service }}"
    group: "{{ _vagus_common_service }}"
    mode: "0400"
  no_log: true
  notify: Reload vagus-broker

- name: The broker has its ACL
  ansible.builtin.copy:
    content: "{{ _vagus_common_plan.broker.acl }}"
    dest: /etc/vagus/broker/acl
    owner: "{{ _vagus_common_service }}"
    group: "{{ _vagus_common_service }}"
    mode: "0400"
  notify: Reload vagus-broker

- name: The broker has a certificate from the fleet's CA
  ansible.builtin.copy:
    content: "{{ _vagus_common_plan.broker[item] }}"
    dest: /etc/vagus/broker/{{ item }}.pem
    owner: root
    group: "{{ _vagus_common_service }}"
    mode: "0640"
  loop: [key, certificate]
  no_log: true
  when: _vagus_common_plan.vars.vagus_broker_certificate_file == ''
  notify: Reload vagus-broker

- name: The broker has the certificate you provided
  ansible.builtin.copy:
    src: "{{ _vagus_common_plan.vars['vagus_broker_' ~ item ~ '_file'] }}"
    dest: /etc/vagus/broker/{{ item }}.pem
    owner: root
    group: "{{ _vagus_common_service }}"
    mode: "0640"
  loop: [key, certificate]
  no_log: true
  when: _vagus_common_plan.vars.vagus_broker_certificate_file != ''
  notify: Reload vagus-broker

- name: The broker has its settings
  ansible.builtin.copy:
    content: "{{ _vagus_common_plan.broker.settings }}"
    dest: /etc/vagus/broker/mosquitto.conf
    owner: root
    group: "{{ _vagus_common_service }}"
    mode: "0640"
  notify: Restart vagus-broker

- name: The broker has its unit
  ansible.builtin.copy:
    content: "{{ _vagus_common_plan.broker.unit }}"
    dest: /etc/systemd/system/vagus-broker.service
    owner: root
    group: root
    mode: "0644"
  notify: Restart vagus-broker
