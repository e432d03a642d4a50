"""Finds vagus' tables in a firewall that was saved with `nft list ruleset > FILE`.

One rule that `nft` rejects keeps the whole file from loading. Whether that happens at the next boot cannot be tested
now, because it depends on which interfaces exist by then. Every saved table is therefore a problem.

Upgrading runs this module, and shows each line of its output. Uninstalling adds `--delete`.
"""

from __future__ import annotations

import glob
import os
import re
import shlex
import sys
from collections.abc import Iterator
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Final

from vagus_agent.diagnostics.finding import Finding
from vagus_runtime import durable

FILE: Final = Path("/etc/nftables.conf")
_TABLE: Final = re.compile(r"^([ \t]*)table \w+ (vagus-(?:copies|access|pods|containers|relay-\S+)) \{", re.MULTILINE)
# A table as `nft` lists it, with every inner line indented further. A table that was edited by hand does not match.
_WHOLE_TABLE: Final = re.compile(_TABLE.pattern.encode() + rb"\n(?:\1[ \t].*\n|\n)*\1\}$\n?", re.MULTILINE)
_INCLUDE: Final = re.compile(r'^[ \t]*include[ \t]+"([^"\n\0]+)"', re.MULTILINE)
_NO_FIREWALL: Final = "so this host may boot without its firewall"


def check(main: Path = FILE, *, max_bytes: float = inf) -> list[Finding]:
    """Return a problem for each of vagus' tables in `main` or in a file that it includes. Skip larger files."""
    findings = []
    for file, ruleset in _read(main, main.parent, set(), max_bytes):
        for indent, table in dict.fromkeys(_TABLE.findall(ruleset)):
            subject, code, effect = _effect(table)
            script = f"/^{indent}table [a-z6]* {table} {{$/,/^{indent}}}/d"
            delete = shlex.join(["sudo", "sed", "-i", script, str(file)])
            remedy = (
                f"delete the table with `{delete}`, and test the firewall with `sudo nft -c -f {main}`. vagus never "
                "needs the saved copy"
            )
            findings.append(Finding("problem", subject, f"{file} contains the table {table}. {effect}", remedy, code))
    return findings


def delete_tables(main: Path = FILE) -> None:
    """Delete vagus' tables from `main` and the files that it includes. `check` reports those that remain."""
    for file, _ in _read(main, main.parent, set(), inf):
        with suppress(OSError):
            rest, deleted = _WHOLE_TABLE.subn(b"", file.read_bytes())
            if deleted:
                durable.write(file, rest, file.stat().st_mode & 0o7777)


def _effect(table: str) -> tuple[str, str, str]:
    """Return the finding's subject and code, and the harm that the saved table can do."""
    if table == "vagus-copies":
        effect = (
            f"Debian 13 cannot load it if it was saved there under vagus 0.5, {_NO_FIREWALL}. It may also copy packets "
            "to the wrong interface"
        )
        return "copies", "copies-table-saved", effect
    if table == "vagus-access":
        return "access rules", "access-table-saved", "A firewall reload can bring back outdated access rules"
    if table.startswith("vagus-relay-"):
        effect = f"It loads only if vagus-nftables.service has created its interface, {_NO_FIREWALL}"
        return "firewall", "relay-table-saved", effect
    return "firewall", "nat-table-saved", "A firewall reload can bring back outdated NAT rules"


def _read(file: Path, folder: Path, seen: set[Path], max_bytes: float) -> Iterator[tuple[Path, str]]:
    """Yield the file and all that it includes, each with its text. Relative names are looked up in `folder`."""
    file = Path(os.path.realpath(file))
    try:
        if file in seen or not file.is_file() or file.stat().st_size > max_bytes:
            return
        ruleset = file.read_text(errors="replace")
    except OSError:
        return
    seen.add(file)
    yield file, ruleset
    for pattern in _INCLUDE.findall(ruleset):
        for included in sorted(glob.glob(pattern, root_dir=folder)):
            yield from _read(folder / included, folder, seen, max_bytes)


if __name__ == "__main__":
    if "--delete" in sys.argv:
        delete_tables()
    sys.stdout.writelines(f"{finding.text}. To fix this, {finding.remedy}\n" for finding in check())
