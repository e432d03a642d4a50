---
argument_specs:
  main:
    short_description: Setup shared by all hosts of the fleet
    description: Checks the inventory and hosts before any change, and installs the release next to the active one.
    options:
      vagus_fleet:
        type: str
        required: true
        description: The fleet's name, part of every MQTT topic.
      vagus_monitor_only:
        type: bool
        default: false
        description: >-
          Only monitor this host or group: change no route, firewall rule or interface, and ignore the backup's
          variables. The service addresses must be the node's Tailscale addresses.
      vagus_frugal:
        type: bool
        description: >-
          Save data: the node talks only to the controller, and no peer checks its connections. This implies
          `vagus_monitor_only`. If the variable is not set, the node keeps its choice.
      vagus_release_dir:
        type: path
        required: true
        description: >-
          The release directory from `scripts/build-release`, on the control machine, such as `dist/vagus-0.11.0`.
      vagus_secrets_file:
        type: path
        default: ""
        description: Path of the secrets file, relative to the inventory's directory. Defaults to `.vagus/secrets.yml`.
      vagus_secrets_new:
        type: bool
        default: false
        description: >-
          Create new secrets if the secrets file is missing, even though the hosts already run a fleet. Hosts that are
          not part of the run are locked out.
      vagus_activate:
        type: bool
        default: false
        description: >-
          Let `site.yml` switch all hosts to the release in `vagus_release_dir` at once. Without this, it refuses to
          replace another release. Prefer `rollout.yml`, which upgrades node by node.
      vagus_keep_releases:
        type: int
        default: 3
        description: Number of releases to keep on a host, including the active and the previous one.
      vagus_python:
        type: path
        default: /usr/bin/python3
        description: Python 3.11 or newer on the hosts, with its `venv` module.
