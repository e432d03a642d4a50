"""Tells whether the controller runs in the image of packaging/docker, and adapts advice to that."""

from __future__ import annotations

import os
import re
from typing import Final

EXEC: Final = "docker compose exec vagus"
# Patterns of the controller's commands, each with its replacement. Commands for nodes are not changed.
REWRITES: Final = (
    (r"(?:sudo journalctl -u|systemctl status) vagus-(?:controller|broker)", "docker compose logs"),
    (r"sudo (?=vagusctl |vagus-controller |systemctl \w+ vagus-(?:controller|broker))", f"{EXEC} "),
    (
        r"sudo scripts/set-up-controller --platform ([\w{}]+)",
        r"cd packaging/docker && echo VAGUS_PLATFORM=\1 >> .env && docker compose up -d --build",
    ),
)


def is_inside() -> bool:
    return os.environ.get("VAGUS_IN_DOCKER") == "1"


def adapt(text: str) -> str:
    for pattern, replacement in REWRITES if is_inside() else ():
        text = re.sub(pattern, replacement, text)
    return text
