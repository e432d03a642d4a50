---
# Declares the variables that belong to playbooks rather than roles, in the format of meta/argument_specs.yml.
argument_specs:
  uninstall:
    short_description: uninstall.yml
    options:
      vagus_uninstall:
        type: str
        default: ""
        description: The fleet's name, to confirm its removal. If unset, the playbook prompts for it.
  rotate-keys:
    short_description: rotate-keys.yml
    options:
      vagus_rotate_force:
        type: bool
        default: false
        description: >-
          Change the keys even if a node is not reporting, a pair is on the backup, or a pause or a move is
          active. Changing the keys ends those pauses and moves.
  rollout:
    short_description: rollout.yml
    options:
      vagus_rollout_batches:
        type: list
        elements: str
        default: ["1", "3", "100%"]
        description: Number or percentage of nodes to upgrade at a time; the last entry repeats. Only works with `-e`.
      vagus_rollout_canary:
        type: str
        default: ""
        description: >-
          The host to upgrade first. Defaults to the first of `vagus_nodes` that is neither broker nor controller.
      vagus_rollout_steady_s:
        type: int
        default: 30
        description: How long a batch must be healthy before the next one starts.
      vagus_rollout_timeout_s:
        type: int
        default: 180
        description: How long a batch may take to become healthy before it is rolled back.
      vagus_rollout_force:
        type: str
        default: ""
        description: >-
          A reason to start despite an open incident, a running move or a missing node. It is noted on every open
          incident.
  drill:
    short_description: drill.yml
    options:
      vagus_api_url:
        type: str
        default: ""
        description: >-
          For drill.yml, reboot.yml and rollback.yml, the controller's URL as seen from its own host. Defaults to
          `http://127.0.0.1:8118`.
      vagus_api_token_file:
        type: path
        default: ""
        description: >-
          For drill.yml, reboot.yml and rollback.yml, the operator's token file on the controller's host. Defaults to
          `/var/lib/vagus-controller/token`.
      vagus_drill_pair:
        type: str
        default: ""
        description: The pair to drill, as `a--b`. Without a pair or site, the whole fleet is drilled.
      vagus_drill_site:
        type: str
        default: ""
        description: Drill the pairs that have a node at this site.
      vagus_drill_reason:
        type: str
        default: ""
        description: The reason for the drill, recorded in the ledger.
  reboot:
    short_description: reboot.yml
    options:
      vagus_reboot_timeout_s:
        type: int
        default: 900
        description: How long to wait until a node may go down, until it has booted, and until it is fully up.
      vagus_reboot_only_if_needed:
        type: bool
        default: false
        description: Leave out the nodes on which no update needs a reboot.
