---
- name: Inspect every host
  ansible.builtin.raw: "{{ vagus_python | default('') | vagus_facts_command }}"
  register: _vagus_common_facts
  changed_when: false
  failed_when: false
  ignore_unreachable: true
  # With any_errors_fatal, the play would stop here, before the next task explains the problem and how to fix it.
  any_errors_fatal: false
  check_mode: false

- name: Inventory, release, secrets and hosts are valid
  vagus_fleet:
    do: check
    what: "{{ ['rotation'] if vagus_common_rotates | default(false) else [] }}"
  run_once: true

- name: The secrets file is complete
  vagus_fleet:
    do: secrets
  run_once: true

- name: Work out each host's configuration
  ansible.builtin.import_tasks: plan.yml
