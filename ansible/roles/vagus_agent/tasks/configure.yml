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
