"""Prints why this controller cannot go back to release 0.9 yet, if there is a reason. `install-release` runs it."""

from __future__ import annotations

import sys
from pathlib import Path

from vagus_controller.joining import issued_keys
from vagus_controller.joining.provision import is_managed_by_ansible
from vagus_controller.settings.loader import ConfigError, load, load_fleet_key


def obstacle(settings: Path) -> str:
    """Return the reason and its remedy, or "". Raises `ConfigError`."""
    config = load(settings)
    salts = issued_keys.read_salts(config, load_fleet_key(config), config.nodes)
    names = ", ".join(sorted(name for name, salt in salts.items() if salt))
    if not names:
        return ""
    by_ansible = is_managed_by_ansible(settings.parent)
    command = "ansible-playbook rotate-keys.yml" if by_ansible else "sudo vagus-controller rotate-keys"
    return (
        f"release 0.9 derives a node's keys from its name alone. It would lock out {names}, and let in any earlier "
        f"machine of the same name. First run `{command}`, or remove these nodes. A node that has not used its join "
        "line yet must be removed"
    )


if __name__ == "__main__":
    try:
        sys.stdout.write(obstacle(Path(sys.argv[1])))
    except ConfigError as error:
        sys.exit(error.brief)
