---
# It cannot run without the agent, whoever installed it.
- name: No vagus-tunnel
  ansible.builtin.import_tasks: remove.yml

- name: No wg-quick tunnel of release 0.1 or 0.2
  when: _vagus_common_plan.vars.vagus_backup_manage
  block:
    - name: Its units are stopped and disabled
      ansible.builtin.command: # noqa: command-instead-of-module
        argv: [systemctl, disable, --now, "{{ item.unit }}@{{ _vagus_common_plan.vars.vagus_backup_interface }}.service"]
        removes: "{{ item.file }}"
      loop:
        - { unit: wg-endpoints, file: /etc/systemd/system/wg-endpoints@.service }
        - { unit: wg-quick, file: "/etc/wireguard/{{ _vagus_common_plan.vars.vagus_backup_interface }}.conf" }

    - name: Its settings, its key and its program are gone
      ansible.builtin.file:
        path: "{{ item }}"
        state: absent
      loop:
        - /etc/wireguard/{{ _vagus_common_plan.vars.vagus_backup_interface }}.conf
        - /etc/systemd/system/wg-endpoints@.service
        - /usr/local/sbin/wg-endpoints
