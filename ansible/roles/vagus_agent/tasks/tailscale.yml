---
- name: Read Tailscale's preferences
  ansible.builtin.command:
    argv: [tailscale, debug, prefs]
  register: _vagus_agent_prefs
  changed_when: false
  failed_when: false
  check_mode: false

- name: Read Tailscale's status
  ansible.builtin.command:
    argv: [tailscale, status, --json, --peers=false]
  register: _vagus_agent_status
  changed_when: false
  failed_when: false
  check_mode: false

- name: Work out the Tailscale settings for this node
  ansible.builtin.set_fact:
    _vagus_agent_tailscale: >-
      {{ _vagus_agent_prefs | vagus_tailscale(_vagus_agent_status, _vagus_common_plan.node) }}

- name: The addresses to protect are this node's own
  ansible.builtin.fail:
    msg: "{{ _vagus_agent_tailscale.errors | join('; ') }}"
  when: _vagus_agent_tailscale.errors is defined

- name: Tailscale is configured, if allowed
  ansible.builtin.command:
    argv: "{{ ['tailscale', 'set'] + _vagus_agent_tailscale.set }}"
  changed_when: true
  when:
    - _vagus_common_plan.vars.vagus_tailscale_manage
    - _vagus_agent_tailscale.set | length > 0

- name: Show the remaining Tailscale steps for this node
  ansible.builtin.debug:
    msg: "{{ _vagus_agent_tailscale.missing + ['tailscale set ' ~ (_vagus_agent_tailscale.set | join(' '))] }}"
  when:
    - not _vagus_common_plan.vars.vagus_tailscale_manage
    - _vagus_agent_tailscale.set | length > 0

- name: Show the manual steps
  ansible.builtin.debug:
    msg: "{{ _vagus_agent_tailscale.manual_steps }}"
  when: _vagus_agent_tailscale.manual_steps | length > 0
