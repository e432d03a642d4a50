"""The steps of scripts/set-up-controller that are easier in Python. Uses only the standard library."""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Collection
from pathlib import Path
from typing import Final

from install_release import DEFAULT_ROOT, Refused, Tree, check_upgrade, this_node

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


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("step", choices=("check", "platforms", "report"))
    parser.add_argument("platforms", nargs="*", help="the platforms that the user asked for")
    options, root = parser.parse_args(), Path(DEFAULT_ROOT)
    if options.step == "platforms":
        lines = [" ".join(platforms(options.platforms, root / "offered", this_node().platform))]
    elif options.step == "check":
        check_upgrade(Tree(root))
        lines = []
    else:
        lines = report(sys.stdin.read())
    sys.stdout.writelines(f"{line}\n" for line in lines)


if __name__ == "__main__":
    try:
        main()
    except (Refused, OSError) as error:
        sys.exit(str(error))
