"""Decides whether a daemon can apply new settings with a reload or needs a restart."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Literal

from vagus_agent.base.settings.loader import load as load_agent
from vagus_agent.base.settings.reload import plan as plan_agent
from vagus_controller.settings.loader import load as load_controller
from vagus_controller.settings.reload import plan as plan_controller
from vagus_runtime.settings import ConfigError


def needs_restart(slurped: Mapping[str, Any], new: str, daemon: Literal["agent", "controller"]) -> bool:
    """Return whether the daemon must restart to apply the settings in `new`.

    `slurped` is Ansible's result of reading the host's current settings file. Return True if that file is missing or
    cannot be parsed by this version of vagus.
    """
    with TemporaryDirectory(prefix="vagus-") as directory:
        before, after = Path(directory, "before.toml"), Path(directory, "after.toml")
        try:
            before.write_bytes(base64.b64decode(slurped["content"]))
            after.write_text(new)
            if daemon == "agent":
                return bool(plan_agent(load_agent(before), load_agent(after)).needs_restart)
            return bool(plan_controller(load_controller(before), load_controller(after)).needs_restart)
        except (KeyError, ValueError, ConfigError):
            return True
