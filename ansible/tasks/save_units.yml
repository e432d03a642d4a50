---
# Saves the systemd units with each release, so that a rollback also restores the matching units.
- name: The new release's units are saved with it
  ansible.builtin.copy:
    src: "{{ _vagus_common_plan.release_dir }}/systemd/{{ item }}.service"
    dest: /opt/vagus/releases/{{ _vagus_common_plan.version }}/{{ item }}.service
    owner: root
    group: root
    mode: "0644"
  loop: [vagus-agent, vagus-controller]

- name: The current units are saved with the running release
  ansible.builtin.copy:
    src: /etc/systemd/system/{{ item }}.service
    dest: /opt/vagus/current/{{ item }}.service
    remote_src: true
    force: false
    owner: root
    group: root
    mode: "0644"
  loop: "{{ agents + controllers }}"
  vars:
    agents: "{{ ['vagus-agent'] if inventory_hostname in groups.vagus_nodes else [] }}"
    controllers: "{{ ['vagus-controller'] if inventory_hostname in groups.vagus_controllers else [] }}"
