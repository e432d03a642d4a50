---
# Variable vagus_common_unit: a unit whose restarts in a row shall wait longer and longer, which systemd 254 can.
- name: Repeated restarts back off
  when: _vagus_common_seen | vagus_backs_off
  block:
    - name: The unit has a place for what is this host's
      ansible.builtin.file:
        path: /etc/systemd/system/{{ vagus_common_unit }}.service.d
        state: directory
        owner: root
        group: root
        mode: "0755"

    - name: The unit has a restart backoff
      ansible.builtin.copy:
        src: "{{ role_path }}/../../../agent/vagus_agent/examples/backoff.conf"
        dest: /etc/systemd/system/{{ vagus_common_unit }}.service.d/backoff.conf
        owner: root
        group: root
        mode: "0644"
