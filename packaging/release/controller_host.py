"""The steps of scripts/set-up-controller that are easier in Python. Uses only the standard library."""

from __future__ import annotations

import argparse
import json
import shutil
import sys
from collections.abc import Collection
from contextlib import suppress
from importlib.util import cache_from_source
from pathlib import Path
from typing import Final

from install_release import DEFAULT_ROOT, NEXT_PYTHON, NodePlatform, Refused, Tree, link_identical, this_node
from wheelhouse import default_cache

_DEFAULT_PLATFORMS: Final = frozenset({"x86_64", "aarch64"})


def platforms(requested: Collection[str], offered: Path, own: str) -> list[str]:
    """Return the platforms to build for. Those of the `offered` release stay, because nodes may need them."""
    existing = {lock.name.partition("-")[0] for lock in offered.glob("locks/*-cp*.txt")}
    defaults = () if existing or _DEFAULT_PLATFORMS.intersection(requested) else _DEFAULT_PLATFORMS
    return sorted({*requested, *existing, *defaults, own})


def adopt_old_cache(old: Path, cache: Path) -> list[str]:
    """Move the build cache of release 0.3's script into `cache`, unless a later scripts/build-release uses it."""
    if not any(old.glob("tools-3.*")) or any(old.glob("tools-cpython*")):
        return []
    for entry in (*old.glob("files/*"), *old.glob("built/*")):
        if not (target := cache / entry.relative_to(old)).exists():
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.move(entry, target)
    shutil.rmtree(old)
    return [f"Moved the build cache from {old} to {cache}"]


def remove_old_builds(dist: Path, root: Path) -> list[str]:
    """Delete the release that 0.3's script built in the clone, if the controller has a copy of it."""
    copies = {file.read_bytes() for file in root.glob("offered*/SHA256SUMS")}
    builds = [file.parent for file in dist.glob("vagus-0.3.*/SHA256SUMS") if file.read_bytes() in copies]
    for build in builds:
        shutil.rmtree(build)
    return [f"Deleted {build}, of which {root} has a copy" for build in builds]


def remove_unused_pythons(tree: Tree, node: NodePlatform) -> None:
    """Keep each release prepared only for the next Debian's Python. Release 0.3 prepared for every newer one."""
    following = NEXT_PYTHON.get(node.python, "")
    for version in tree.present():
        record = tree.record(version)
        if record is None or record["python"] != node.python or following not in record.get("newer", ()):
            continue
        if unused := record["newer"].keys() - {following}:
            tree.write_record(version, node, record["parts"], record["wheels"], {following: record["newer"][following]})
            for python in unused:
                shutil.rmtree(tree.path(version) / f"lib/python{python}", ignore_errors=True)


def shrink_old_release(tree: Tree, python: str) -> None:
    """Let release 0.3, which is kept for a rollback, share its packages as later releases do.

    Its bytecode contains timestamps and paths, so it differs from the active release's even if the source is the same.
    The active release's bytecode is valid wherever that source is.
    """
    active = tree.active
    if active is None or active.startswith("0.3."):
        return
    for old in tree.root.glob("releases/0.3.*/lib"):
        # The old release also has its own database wheels. To make up for them, each build fetches its tools again.
        for tools in tree.root.glob("cache/tools-*/bin"):
            shutil.rmtree(tools.parent)
        sources = sorted(old.glob(f"python{python}/**/*.py"))
        link_identical(set(old.rglob("*.py")).difference(sources), sources)
        for source in sources:
            twin = tree.path(active) / "lib" / source.relative_to(old)
            own, shared = (Path(cache_from_source(str(file))) for file in (source, twin))
            with suppress(FileNotFoundError):
                if source.read_bytes() == twin.read_bytes() and not own.samefile(shared):
                    own.unlink()
                    own.hardlink_to(shared)


def report(output: str) -> list[str]:
    """Turn the JSON `output` of install-release into lines for the user. It is empty if the installer failed."""
    if not output:
        return []
    result = json.loads(output)
    unchanged = [] if result["changed"] else [f"vagus {result['version']} is already installed"]
    return [*unchanged, *(f"Note: {note}" for note in result.get("notes", ()))]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("step", choices=("platforms", "reclaim-space", "shrink", "report"))
    parser.add_argument("platforms", nargs="*", help="the platforms that the user asked for")
    options, root = parser.parse_args(), Path(DEFAULT_ROOT)
    if options.step == "platforms":
        lines = [" ".join(platforms(options.platforms, root / "offered", this_node().platform))]
    elif options.step == "reclaim-space":
        lines = adopt_old_cache(default_cache(), root / "cache") + remove_old_builds(Path("dist").absolute(), root)
    elif options.step == "shrink":
        remove_unused_pythons(Tree(root), this_node())
        shrink_old_release(Tree(root), this_node().python)
        lines = []
    else:
        lines = report(sys.stdin.read())
    sys.stdout.writelines(f"{line}\n" for line in lines)


if __name__ == "__main__":
    try:
        main()
    except (Refused, OSError) as error:
        sys.exit(str(error))
