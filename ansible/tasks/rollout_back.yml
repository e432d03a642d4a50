---
- name: The previous release is active again
  ansible.builtin.command:
    argv:
      - "{{ _vagus_common_plan.vars.vagus_python }}"
      - /opt/vagus/install-release
      - --rollback
  register: _vagus_rollout_rollback
  changed_when: _vagus_rollout_rollback.rc == 0 and (_vagus_rollout_rollback.stdout | from_json).changed
  ignore_errors: true
  ignore_unreachable: true
  when: _vagus_rollout_switched is succeeded and _vagus_rollout_switched is not unreachable

- name: Show what happened to the settings
  ansible.builtin.debug:
    msg: "{{ (_vagus_rollout_rollback.stdout | from_json).notes }}"
  when:
    - _vagus_rollout_rollback is not skipped
    - _vagus_rollout_rollback is succeeded and _vagus_rollout_rollback is not unreachable
    - (_vagus_rollout_rollback.stdout | from_json).notes is defined

- name: The previous release is running again
  ansible.builtin.include_tasks: tasks/restart.yml
  loop: "{{ vagus_rollout_services }}"
  loop_control:
    loop_var: vagus_rollout_service
  when: _vagus_rollout_rollback is not skipped

- name: Check the batch's health after the rollback
  vagus_rollout:
    state: wait
    before: "{{ _vagus_rollout_baseline.before }}"
    versions: "{{ dict(vagus_rollout_nodes | zip(vagus_rollout_nodes | map('extract', _vagus_rollout_baseline.before.versions))) }}"
    controller: "{{ _vagus_rollout_baseline.controller_version if vagus_rollout_controller else '' }}"
    steady_s: "{{ _vagus_common_plan.vars.vagus_rollout_steady_s }}"
    timeout_s: "{{ _vagus_common_plan.vars.vagus_rollout_timeout_s }}"
    url: "{{ hostvars[vagus_rollout_supervisor]._vagus_common_plan.controller.url }}"
    token_file: "{{ hostvars[vagus_rollout_supervisor]._vagus_common_plan.controller.token_file }}"
  delegate_to: "{{ vagus_rollout_supervisor }}"
  run_once: true
  register: _vagus_rollout_rollback_health
  ignore_errors: true
  ignore_unreachable: true

- name: The rollout stops here
  ansible.builtin.fail:
    msg: >-
      {{ _vagus_common_plan.version }} was not healthy on {{ ansible_play_batch | join(', ') }}: {{ upgrade_problems | join('; ') }}.
      {{ 'Rolled back, and the fleet is as it was before.' if _vagus_rollout_rollback_health.healthy | default(false) else 'Rolled
      back, but problems remain: ' ~ remaining_problems | join('; ') ~ '.' }} Hosts upgraded before this batch keep the new release;
      nothing else was changed.
  vars:
    upgrade_problems: "{{ _vagus_rollout_health.why | default([_vagus_rollout_health.msg | default('the controller could not be asked')]) }}"
    remaining_problems: >-
      {{ _vagus_rollout_rollback_health.why
      | default([_vagus_rollout_rollback_health.msg | default('the controller could not be asked')]) }}
