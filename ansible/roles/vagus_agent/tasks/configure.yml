---
- name: Read the agent's current settings
  ansible.builtin.slurp:
    src: /etc/vagus/agent.toml
  register: _vagus_agent_current_settings
  failed_when: false

- name: The addresses, the tunnel and the agent are set up
  vagus_apply:
    role: node
    restart: "{{ _vagus_common_facts | vagus_active != _vagus_common_plan.version }}"
    reloads: "{{ not _vagus_agent_current_settings | vagus_needs_restart(_vagus_common_plan.node.toml, 'agent') }}"

# vagus-tunnel has already taken over wg-quick's interface, including its peers and sessions.
- name: The wg-quick unit of an earlier release is retired
  ansible.builtin.script:
    cmd: "{{ role_path }}/../vagus_backup/files/retire-wg-quick {{ _vagus_common_plan.vars.vagus_backup_interface | quote }}"
    removes: /etc/systemd/system/multi-user.target.wants/wg-quick@{{ _vagus_common_plan.vars.vagus_backup_interface }}.service
  when: _vagus_common_plan.tunnel is defined
