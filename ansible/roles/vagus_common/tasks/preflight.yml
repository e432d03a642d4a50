---
- name: Inspect every host
  ansible.builtin.raw: "{{ vagus_python | default('') | vagus_look }}"
  register: _vagus_common_seen
  changed_when: false
  failed_when: false
  ignore_unreachable: true
  # A play that ends at any error would end here, before it is said what is wrong and what to do.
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
  vagus_fleet:
    do: plan
  register: _vagus_common_plan
  no_log: true
