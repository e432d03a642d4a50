---
# Runs before agent.toml is replaced. Variable _vagus_backup_change: see vagus_inventory.tunnel.change.
- name: The previous tunnel is removed
  ansible.builtin.include_tasks: remove.yml
  when: _vagus_backup_change in ['recreate', 'remove']

- name: The tunnel has its key
  ansible.builtin.copy:
    content: "{{ _vagus_common_plan.tunnel.private_key }}\n"
    dest: /etc/vagus/agent/wireguard.key
    owner: root
    group: root
    mode: "0600"
  no_log: true
  register: _vagus_backup_key
  when: _vagus_common_plan.tunnel is defined
  notify: Restart vagus-agent

- name: The tunnel has its unit
  ansible.builtin.copy:
    src: "{{ _vagus_common_plan.release_dir }}/systemd/vagus-tunnel.service"
    dest: /etc/systemd/system/vagus-tunnel.service
    owner: root
    group: root
    mode: "0644"
  when: _vagus_common_plan.tunnel is defined
