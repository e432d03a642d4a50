---
# Variable vagus_common_user: a service's user, with a group of the same name and nothing else.
- name: The settings directory exists
  ansible.builtin.file:
    path: /etc/vagus
    state: directory
    owner: root
    group: root
    mode: "0755"

- name: The service's group exists
  ansible.builtin.group:
    name: "{{ vagus_common_user }}"
    system: true
  register: _vagus_common_group

- name: The service's user exists
  ansible.builtin.user:
    name: "{{ vagus_common_user }}"
    group: "{{ vagus_common_user }}"
    system: true
    home: /nonexistent
    create_home: false
    shell: /usr/sbin/nologin

# --check has made neither, and Ansible would warn of each file that is to belong to them.
- name: Choose the owner of the service's files
  ansible.builtin.set_fact:
    _vagus_common_service: "{{ 'root' if ansible_check_mode and _vagus_common_group is changed else vagus_common_user }}"
