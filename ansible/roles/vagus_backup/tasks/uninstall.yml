---
- name: The wg-quick files that an early release has left, with their key, are removed
  when: _vagus_common_plan.vars.vagus_backup_manage
  block:
    - name: The tunnel's units are stopped and disabled
      ansible.builtin.command: # noqa: command-instead-of-module
        argv: [systemctl, disable, --now, "{{ item.unit }}@{{ _vagus_common_plan.vars.vagus_backup_interface }}.service"]
        removes: "{{ item.file }}"
      loop:
        - { unit: wg-endpoints, file: /etc/systemd/system/wg-endpoints@.service }
        - { unit: wg-quick, file: "/etc/wireguard/{{ _vagus_common_plan.vars.vagus_backup_interface }}.conf" }

    - name: The tunnel's settings, key and program are removed
      ansible.builtin.file:
        path: "{{ item }}"
        state: absent
      loop:
        - /etc/wireguard/{{ _vagus_common_plan.vars.vagus_backup_interface }}.conf
        - /etc/systemd/system/wg-endpoints@.service
        - /usr/local/sbin/wg-endpoints
