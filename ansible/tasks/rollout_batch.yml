---
# Upgrades the hosts of one batch. Variables:
#   vagus_rollout_services    the services to restart on this host
#   vagus_rollout_nodes       the nodes in the batch
#   vagus_rollout_controller  the version that the controller must report afterwards, or "" for any
#   vagus_rollout_supervisor  the host of the controller that supervises the batch
- name: The fleet is ready for this batch
  vagus_rollout:
    state: begin
    nodes: "{{ vagus_rollout_nodes }}"
    version: "{{ _vagus_common_plan.version }}"
    force: "{{ _vagus_common_plan.vars.vagus_rollout_force }}"
    url: "{{ hostvars[vagus_rollout_supervisor]._vagus_common_plan.controller.url }}"
    token_file: "{{ hostvars[vagus_rollout_supervisor]._vagus_common_plan.controller.token_file }}"
  delegate_to: "{{ vagus_rollout_supervisor }}"
  run_once: true
  register: _vagus_rollout_baseline

- name: The batch is upgraded
  when: not ansible_check_mode
  block:
    # Errors are ignored from here on, so that the health check always runs and a failure on any host rolls back the
    # whole batch.
    - name: The new release is active
      ansible.builtin.command:
        argv:
          - "{{ _vagus_common_plan.vars.vagus_python }}"
          - /opt/vagus/install-release
          - --activate={{ _vagus_common_plan.version }}
          - --keep={{ _vagus_common_plan.vars.vagus_keep_releases }}
      register: _vagus_rollout_switched
      changed_when: _vagus_rollout_switched.rc == 0 and (_vagus_rollout_switched.stdout | from_json).changed
      ignore_errors: true
      ignore_unreachable: true

    - name: Show the installer's notes
      ansible.builtin.debug:
        msg: "{{ (_vagus_rollout_switched.stdout | from_json).notes }}"
      when: (_vagus_rollout_switched.stdout | default('{}', true) | from_json).notes is defined

    - name: The new release is running
      ansible.builtin.include_tasks: tasks/restart.yml
      loop: "{{ vagus_rollout_services }}"
      loop_control:
        loop_var: vagus_rollout_service
      when: _vagus_rollout_switched is succeeded and _vagus_rollout_switched is not unreachable

    - name: The controller reports the batch healthy
      vagus_rollout:
        state: wait
        before: "{{ _vagus_rollout_baseline.before }}"
        versions: "{{ dict(vagus_rollout_nodes | zip([_vagus_common_plan.version] * vagus_rollout_nodes | length)) }}"
        controller: "{{ vagus_rollout_controller }}"
        steady_s: "{{ _vagus_common_plan.vars.vagus_rollout_steady_s }}"
        # Do not wait if a host failed to switch releases: the batch cannot become healthy.
        timeout_s: "{{ 0 if failed_switches else _vagus_common_plan.vars.vagus_rollout_timeout_s }}"
        url: "{{ hostvars[vagus_rollout_supervisor]._vagus_common_plan.controller.url }}"
        token_file: "{{ hostvars[vagus_rollout_supervisor]._vagus_common_plan.controller.token_file }}"
      vars:
        results: "{{ ansible_play_batch | map('extract', hostvars, '_vagus_rollout_switched') }}"
        failed_switches: "{{ (results | select('failed') | list) + (results | select('unreachable') | list) }}"
      delegate_to: "{{ vagus_rollout_supervisor }}"
      run_once: true
      register: _vagus_rollout_health
      ignore_errors: true
      ignore_unreachable: true

    - name: The batch is rolled back
      ansible.builtin.include_tasks: tasks/rollout_back.yml
      when: not _vagus_rollout_health.healthy | default(false)
