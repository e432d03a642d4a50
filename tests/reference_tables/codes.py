"""The tables of link states, and of the codes that agents report."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from typing import Final

from reference_tables.table import Meanings, code_list, require_same, table
from support.sources import REPOSITORY
from vagus_agent.diagnostics.checks.tailscale import _STOPPED_STATES
from vagus_controller.core.detect.link.status import Condition
from vagus_protocol.messages import UnprotectedCode

_AGENT: Final = REPOSITORY / "agent/vagus_agent"
# The obstacles whose codes are not literal arguments of `Obstacle`.
_OTHER_OBSTACLES: Final = ("k3s-data-missing", "tailscale-key-expired")


def tables(meanings: Meanings) -> dict[str, str]:
    """Return the tables. Codes that share an explanation have one key in `meanings`, separated by commas."""
    actual = {
        "link-states": Condition,
        "obstacle-codes": _obstacle_codes(),
        "access-rules": _matches(r'"(access-[a-z-]+)"', "diagnostics/access_checks.py"),
        "pods": [
            *_matches(r'yield "([a-z-]+)"', "failover/cluster/plan.py"),
            *_obstacles_in("failover/cluster/findings.py"),
        ],
        "copies": _matches(r'"(copies-[a-z-]+)"', "diagnostics/copy_checks.py"),
        "repair": _matches(r'"(repair-[a-z-]+)"', "diagnostics/repair_checks.py"),
        "saved-firewall": _matches(r'"([a-z]+-table-saved)"', "diagnostics/saved_firewall.py"),
        "unprotected-traffic": UnprotectedCode,
    }
    result = {}
    for name, codes in actual.items():
        rows = [(key.split(", "), meaning) for key, meaning in meanings[name].items()]
        documented = [code for group, _ in rows for code in group]
        require_same(f"[codes.{name}] in docs/reference/meanings.toml", documented, codes)
        result[f"codes.{name}"] = table(("code", "meaning"), [(code_list(group), meaning) for group, meaning in rows])
    return result


def _obstacle_codes() -> Iterator[str]:
    yield from _OTHER_OBSTACLES
    yield from (code for code, *_ in _STOPPED_STATES.values())
    yield from _obstacles_in("diagnostics/checks/*.py")
    yield from _obstacles_in("failover/ports/findings.py")


def _matches(pattern: str, file: str) -> list[str]:
    return re.findall(pattern, (_AGENT / file).read_text(encoding="utf-8"))


def _obstacles_in(files: str) -> Iterator[str]:
    for file in _AGENT.glob(files):
        for node in ast.walk(ast.parse(file.read_bytes())):
            match node:
                case ast.Call(func=ast.Name("Obstacle"), args=[ast.Constant(str(code)), *_]):
                    yield code
