---
- name: Find the installed vagus units
  ansible.builtin.stat:
    path: /etc/systemd/system/{{ item }}.service
  loop: [vagus-agent, vagus-addresses]
  register: _vagus_agent_units

- name: The agent is stopped and disabled
  ansible.builtin.systemd_service:
    name: vagus-agent.service
    state: stopped
    enabled: false
  when: _vagus_agent_units.results[0].stat.exists

# After the agent, which would put them back; by its settings, which go after it.
- name: Check for the agent's program and settings
  ansible.builtin.stat:
    path: "{{ item }}"
  loop: [/opt/vagus/current/bin/vagus-agent, /etc/vagus/agent.toml]
  register: _vagus_agent_there

- name: The agent's rules and routes are removed
  ansible.builtin.command:
    argv: [/opt/vagus/current/bin/vagus-agent, routes, clear]
  register: _vagus_agent_cleared
  changed_when: "'removed ' in _vagus_agent_cleared.stdout"
  when: _vagus_agent_there.results | map(attribute='stat.exists') | min

- name: The service addresses are removed
  ansible.builtin.systemd_service:
    name: vagus-addresses.service
    state: stopped
    enabled: false
  when: _vagus_agent_units.results[1].stat.exists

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
    argv: [tailscale, set, "{{ _vagus_agent_withdrawn }}"]
  vars:
    _vagus_agent_withdrawn: >-
      {{ _vagus_agent_prefs | vagus_tailscale_without(_vagus_common_plan.node.addresses, _vagus_common_plan.node.prefixes) }}
  changed_when: true
  when:
    - _vagus_agent_prefs is not skipped
    - _vagus_agent_withdrawn != ''

- name: The agent's units and state are removed
  ansible.builtin.file:
    path: "{{ item }}"
    state: absent
  loop:
    - /etc/systemd/system/vagus-agent.service
    - /etc/systemd/system/vagus-agent.service.d
    - /etc/systemd/system/vagus-addresses.service
    - /var/lib/vagus-agent
