---
# Reboots one node behind the controller's gate. Any failure stops the whole run.
- name: The inventory and its variables are valid
  vagus_fleet:
    do: read

- name: Read the node names
  vagus_fleet:
    do: names
  register: _vagus_reboot_nodes

- name: Find out whether an update needs a reboot
  ansible.builtin.command:
    argv: [/opt/vagus/current/bin/python, -I, -m, vagus_agent.upkeep.reboot]
  register: _vagus_reboot_needed
  changed_when: false
  check_mode: false
  when: vagus_reboot_only_if_needed | default(false) | bool

- name: Reboot the node when it is safe
  when: _vagus_reboot_needed.stdout | default('yes') == 'yes'
  vars:
    _vagus_reboot_controller: "{{ groups.vagus_controllers | first }}"
    _vagus_reboot_timeout_s: "{{ vagus_reboot_timeout_s | default(900) }}"
    _vagus_reboot_question:
      - /opt/vagus/current/bin/vagusctl
      - --url={{ hostvars[_vagus_reboot_controller].vagus_api_url | default('http://127.0.0.1:8118', true) }}
      - --token-file={{ hostvars[_vagus_reboot_controller].vagus_api_token_file | default('/var/lib/vagus-controller/token', true) }}
      - may-reboot
      - "{{ _vagus_reboot_nodes.names[inventory_hostname] }}"
  block:
    - name: The node may go down
      ansible.builtin.command:
        argv: "{{ _vagus_reboot_question + ([] if ansible_check_mode else ['--wait', '--timeout=%ds' % (_vagus_reboot_timeout_s | int)]) }}"
      delegate_to: "{{ _vagus_reboot_controller }}"
      changed_when: false
      check_mode: false

    - name: The node has rebooted
      ansible.builtin.reboot:
        msg: Reboot by vagus' reboot.yml
        reboot_timeout: "{{ _vagus_reboot_timeout_s | int }}"

    - name: Wait for the node's agent, etcd member and Kubernetes Node
      ansible.builtin.command:
        argv: "{{ _vagus_reboot_question + ['--json'] }}"
      delegate_to: "{{ _vagus_reboot_controller }}"
      register: _vagus_reboot_answer
      until: _vagus_reboot_answer.stdout != '' and not (_vagus_reboot_answer.stdout | from_json).not_ready
      retries: "{{ (_vagus_reboot_timeout_s | int) // 5 }}"
      delay: 5
      changed_when: false
      failed_when: false
      when: not ansible_check_mode

    - name: The node is fully up
      ansible.builtin.assert:
        that: not problem
        fail_msg: "{{ problem }} No further node is rebooted."
        quiet: true
      vars:
        problem: "{{ (_vagus_reboot_answer.stdout | from_json).not_ready if _vagus_reboot_answer.stdout else _vagus_reboot_answer.stderr }}"
      when: not ansible_check_mode
