---
- name: The agent is stopped, and its routes, addresses, tunnel and files are gone
  vagus_apply:
    role: node
    state: absent

- name: Read the routes that Tailscale advertises
  ansible.builtin.command:
    argv: [tailscale, debug, prefs]
  register: _vagus_agent_prefs
  changed_when: false
  failed_when: false
  check_mode: false
  when:
    - _vagus_common_plan.vars.vagus_tailscale
    - _vagus_common_plan.vars.vagus_tailscale_manage

- name: Tailscale no longer advertises the fleet's routes, if allowed
  ansible.builtin.command:
    argv: [tailscale, set, "{{ _vagus_agent_withdraw_argument }}"]
  vars:
    _vagus_agent_withdraw_argument: >-
      {{ _vagus_agent_prefs | vagus_tailscale_without(_vagus_common_plan.node.addresses, _vagus_common_plan.node.prefixes) }}
  changed_when: true
  when:
    - _vagus_agent_prefs is not skipped
    - _vagus_agent_withdraw_argument != ''
