---
- name: The agent has a user
  ansible.builtin.include_role:
    name: vagus_common
    tasks_from: user
  vars:
    vagus_common_user: vagus-agent

- name: The agent's secrets directory exists
  ansible.builtin.file:
    path: /etc/vagus/agent
    state: directory
    owner: root
    group: "{{ _vagus_common_service }}"
    mode: "0750"

- name: The node has its keys
  ansible.builtin.copy:
    content: "{{ _vagus_common_plan.node['keys'] }}"
    dest: /etc/vagus/agent/keys.toml
    owner: root
    group: "{{ _vagus_common_service }}"
    mode: "0640"
  no_log: true
  notify: Restart vagus-agent

# It is read at each connection: nothing need be told.
- name: The node has its broker password
  ansible.builtin.copy:
    content: "{{ _vagus_common_plan.node.password }}"
    dest: /etc/vagus/agent/mqtt-password
    owner: root
    group: "{{ _vagus_common_service }}"
    mode: "0640"
  no_log: true

- name: The broker's CA certificate is installed
  ansible.builtin.copy:
    content: "{{ _vagus_common_plan.ca }}"
    dest: /etc/vagus/ca.pem
    owner: root
    group: root
    mode: "0644"

- name: A node added with a join line is converted
  ansible.builtin.include_tasks: joined.yml
  when:
    - _vagus_common_seen | vagus_joined_by_line
    - _vagus_common_plan.vars.vagus_service_addresses_manage

- name: The service addresses have a unit
  ansible.builtin.template:
    src: vagus-addresses.service.j2
    dest: /etc/systemd/system/vagus-addresses.service
    owner: root
    group: root
    mode: "0644"
  when: _vagus_common_plan.vars.vagus_service_addresses_manage
  notify:
    - Withdraw the service addresses
    - Set the service addresses

- name: The agent has its unit
  ansible.builtin.copy:
    src: "{{ _vagus_common_plan.release_dir }}/systemd/vagus-agent.service"
    dest: /etc/systemd/system/vagus-agent.service
    owner: root
    group: root
    mode: "0644"
  notify: Restart vagus-agent

- name: The agent has a restart backoff
  ansible.builtin.include_role:
    name: vagus_common
    tasks_from: backoff
  vars:
    vagus_common_unit: vagus-agent

- name: Read the agent's current settings
  ansible.builtin.slurp:
    src: /etc/vagus/agent.toml
  register: _vagus_agent_before
  failed_when: false

- name: The tunnel is ready for the new settings
  ansible.builtin.include_role:
    name: vagus_backup
    tasks_from: configure
  vars: &tunnel
    _vagus_backup_change: "{{ _vagus_agent_before | vagus_tunnel_change(_vagus_common_plan.node.toml) }}"

- name: The agent has its settings
  ansible.builtin.copy:
    content: "{{ _vagus_common_plan.node.toml }}"
    dest: /etc/vagus/agent.toml
    owner: root
    group: "{{ _vagus_common_service }}"
    mode: "0640"
    validate: /opt/vagus/current/bin/vagus-agent check-config --no-files --config %s
  notify: "{{ 'Restart' if _vagus_agent_before | vagus_needs_restart(_vagus_common_plan.node.toml, 'agent') else 'Reload' }} vagus-agent"

- name: The tunnel runs with these settings
  ansible.builtin.include_role:
    name: vagus_backup
    tasks_from: run
  vars: *tunnel
  when: _vagus_common_plan.tunnel is defined

- name: Check whether the backup uses wireguard-go
  ansible.builtin.stat:
    path: /run/wireguard/{{ _vagus_common_plan.vars.vagus_backup_interface }}.sock
  register: _vagus_agent_wireguard_go

# The agent manages peers through a socket that only root may open.
- name: The agent can reach wireguard-go
  when:
    - _vagus_common_plan.tunnel is defined or _vagus_common_plan.node.takes_others
    - _vagus_agent_wireguard_go.stat.exists
  block:
    - name: The unit's drop-in directory exists
      ansible.builtin.file:
        path: /etc/systemd/system/vagus-agent.service.d
        state: directory
        owner: root
        group: root
        mode: "0755"

    - name: The agent has CAP_DAC_OVERRIDE
      ansible.builtin.copy:
        content: |
          [Service]
          CapabilityBoundingSet=CAP_DAC_OVERRIDE
          AmbientCapabilities=CAP_DAC_OVERRIDE
        dest: /etc/systemd/system/vagus-agent.service.d/wireguard-go.conf
        owner: root
        group: root
        mode: "0644"
      notify: Restart vagus-agent
