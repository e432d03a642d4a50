"""The `vagus_apply` module, which runs the installer script that the `vagus_apply` action generated."""

from __future__ import annotations

DOCUMENTATION = """
module: vagus_apply
short_description: Install or remove the users, files and systemd units of one vagus role
description:
  - Requires the host's plan in C(_vagus_common_plan).
  - Supports C(--check) and C(--diff). Diffs never show secrets.
options:
  role:
    description: The role to install or remove. Use C(all) with C(state=absent) to remove all remaining vagus files.
    choices: [node, controller, broker, all]
    required: true
  state:
    description: Whether the role is installed or removed.
    choices: [present, absent]
    default: present
  restart:
    description: Restart the role's service even if no file changes.
    type: bool
    default: false
  reloads:
    description: Apply changed settings by reloading the service instead of restarting it.
    type: bool
    default: false
"""

import json

from ansible.module_utils.basic import AnsibleModule


def main() -> None:
    spec = {
        "python": {"type": "str"},
        "program": {"type": "str", "no_log": True},
        # This module ignores these options; only the `vagus_apply` action plugin reads them. They must still be
        # declared here, because ansible-lint rejects a task with options that the module does not declare.
        **{name: {"type": "raw"} for name in ("role", "state", "restart", "reloads")},
    }
    module = AnsibleModule(spec, supports_check_mode=True)
    status, output, errors = module.run_command([module.params["python"], "-I", "-"], data=module.params["program"])
    if status != 0:
        module.fail_json(msg=errors.strip())
    module.exit_json(**json.loads(output))


if __name__ == "__main__":
    main()
