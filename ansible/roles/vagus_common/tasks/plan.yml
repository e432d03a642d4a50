---
# Sets _vagus_common_plan on each host. The plans use the staged keys that vagus_common_promoted lists.
- name: Work out the fleet's configuration
  vagus_fleet:
    do: plans
    what: "{{ vagus_common_promoted | default([]) }}"
  run_once: true
  register: _vagus_common_plans
  no_log: true

- name: Each host has its configuration
  vagus_fleet:
    do: plan
  register: _vagus_common_plan
  no_log: true
