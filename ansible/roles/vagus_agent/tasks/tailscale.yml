---
- name: What Tailscale is set to
  ansible.builtin.command:
    argv: [tailscale, debug, prefs]
  register: _vagus_agent_prefs
  changed_when: false
  failed_when: false
  check_mode: false

- name: How Tailscale is
  ansible.builtin.command:
    argv: [tailscale, status, --json, --peers=false]
  register: _vagus_agent_status
  changed_when: false
  failed_when: false
  check_mode: false

- name: What Tailscale must do for this node is known
  ansible.builtin.set_fact:
    _vagus_agent_tailscale: >-
      {{ _vagus_agent_prefs | vagus_tailscale(_vagus_agent_status, _vagus_common_plan.node) }}

- name: The addresses to protect are this node's own
  ansible.builtin.fail:
    msg: "{{ _vagus_agent_tailscale.wrong | join('; ') }}"
  when: _vagus_agent_tailscale.wrong is defined

- name: Tailscale is set, by consent
  ansible.builtin.command:
    argv: "{{ ['tailscale', 'set'] + _vagus_agent_tailscale.set }}"
  changed_when: true
  when:
    - _vagus_common_plan.vars.vagus_tailscale_manage
    - _vagus_agent_tailscale.set | length > 0

- name: What is left to do for Tailscale on this node
  ansible.builtin.debug:
    msg: "{{ _vagus_agent_tailscale.missing + ['tailscale set ' ~ (_vagus_agent_tailscale.set | join(' '))] }}"
  when:
    - not _vagus_common_plan.vars.vagus_tailscale_manage
    - _vagus_agent_tailscale.set | length > 0

- name: What a person must do elsewhere
  ansible.builtin.debug:
    msg: "{{ _vagus_agent_tailscale.person }}"
  when: _vagus_agent_tailscale.person | length > 0
