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
      vagus_release_dir:
        type: path
        required: true
        description: >-
          The release directory from `scripts/build-release`, on the control machine, such as `dist/vagus-0.4.0`.
      vagus_secrets_file:
        type: path
        default: ""
        description: Path of the secrets file, relative to the inventory's directory. Defaults to `.vagus/secrets.yml`.
      vagus_secrets_new:
        type: bool
        default: false
        description: >-
          Generate new secrets even though hosts already run a fleet and the file is missing. This locks out hosts that
          are not in the run.
      vagus_activate:
        type: bool
        default: false
        description: >-
          Switch to `vagus_release_dir` even though another release is active. Without this, `site.yml` refuses;
          `rollout.yml` upgrades node by node.
      vagus_keep_releases:
        type: int
        default: 3
        description: Number of releases to keep on a host, including the active and the previous one.
      vagus_python:
        type: path
        default: /usr/bin/python3
        description: Python 3.11 or newer on the hosts, with its `venv` module.
