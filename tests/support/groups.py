"""Divides the default tiers into two groups: `quick`, which plain `scripts/test` and `pytest` run, and `rest`.

Every test is in exactly one group. One real failover is quick, and so are the unit tests that are not marked `slow`.
"""

from __future__ import annotations

from typing import Final

# A real failover and failback over WireGuard. This fleet needs nothing to be built first.
FAILOVER: Final = "tests/lab/test_failover.py::test_total_overlay_outage_moves_every_pair_and_keeps_connections"
# The longest files in tests/contract. They start first, so that the parallel workers finish at about the same time.
LONGEST_CONTRACTS: Final = (
    "packaging/test_release.py",
    "runtime/test_certificates.py",
    "controller/notify/test_undelivered.py",
    "test_rollback.py",
    "test_stored.py",
    "packaging/test_venv.py",
)


def group_of(test_id: str, *, slow: bool = False) -> str:
    """Return the group of the test that has this pytest node ID, and may be marked `slow`."""
    return "quick" if not slow and (test_id.startswith("tests/unit/") or test_id == FAILOVER) else "rest"


def may_have_quick_tests(path: str) -> bool:
    """Return whether a file, or a folder with a trailing slash, can contain a quick test."""
    return FAILOVER.startswith(path) or group_of(path) == "quick"


def start_rank(test_id: str) -> int:
    """Return a sort key that puts the longest files first."""
    file = test_id.removeprefix("tests/contract/").partition("::")[0]
    return LONGEST_CONTRACTS.index(file) if file in LONGEST_CONTRACTS else len(LONGEST_CONTRACTS)
