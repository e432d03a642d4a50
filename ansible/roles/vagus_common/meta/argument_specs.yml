---
argument_specs:
  main:
    short_description: What every host of the fleet has, whatever it does there
    description: Looks at inventory and hosts before anything is changed, and installs the release beside the active one.
    options:
      vagus_fleet:
        type: str
        required: true
        description: The fleet's name, part of every MQTT topic.
      vagus_release_dir:
        type: path
        required: true
        description: What `scripts/build-release` made, on the control machine, such as `dist/vagus-0.3.0`.
      vagus_secrets_file:
        type: path
        default: ""
        description: >-
          Another place for the secrets file than `.vagus/secrets.yml` in the inventory's folder. Relative to that folder.
      vagus_secrets_new:
        type: bool
        default: false
        description: Make new secrets although hosts run a fleet already and the file is not there. It locks out hosts that are not in the run.
      vagus_activate:
        type: bool
        default: false
        description: >-
          Switch to `vagus_release_dir` although another release is active. Without it, `site.yml` refuses: `rollout.yml` goes node by node.
      vagus_keep_releases:
        type: int
        default: 3
        description: Releases that stay on a host, the active and the previous one among them.
      vagus_python:
        type: path
        default: /usr/bin/python3
        description: Python 3.11 or newer on the hosts, with its `venv` module.
