"""The steps of scripts/set-up-controller that are easier in Python. Uses only the standard library."""

from __future__ import annotations

import json
import sys
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Final

from install_release import DEFAULT_ROOT, Refused, this_node

_DEFAULT_PLATFORMS: Final = frozenset({"x86_64", "aarch64"})


def platforms(requested: Collection[str], offered: Path, own: str) -> list[str]:
    """Return the platforms to build for. Those of the `offered` release stay, because nodes may need them."""
    existing = {lock.name.partition("-")[0] for lock in offered.glob("locks/*-cp*.txt")}
    defaults = () if existing or _DEFAULT_PLATFORMS.intersection(requested) else _DEFAULT_PLATFORMS
    return sorted({*requested, *existing, *defaults, own})


def report(output: str) -> list[str]:
    """Turn the JSON `output` of install-release into lines for the user. It is empty if the installer failed."""
    if not output:
        return []
    result = json.loads(output)
    unchanged = [] if result["changed"] else [f"vagus {result['version']} is already installed"]
    return [*unchanged, *(f"Note: {note}" for note in result.get("notes", ()))]


def main(arguments: Sequence[str]) -> None:
    root = Path(DEFAULT_ROOT)
    match arguments:
        case ["platforms", *requested]:
            lines = [" ".join(platforms(requested, root / "offered", this_node().platform))]
        case ["report"]:
            lines = report(sys.stdin.read())
        case _:
            raise Refused("only scripts/set-up-controller runs this program")
    sys.stdout.writelines(f"{line}\n" for line in lines)


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except (Refused, OSError) as error:
        sys.exit(str(error))
