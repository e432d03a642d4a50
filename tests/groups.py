"""Divides the default tiers into two groups: `quick`, which plain `scripts/test` and `pytest` run, and `rest`.

Every test is in exactly one group. A unit or contract test is quick, unless it is marked `slow` or its file is listed
here. A test in any other tier is not.
"""

from __future__ import annotations

from collections.abc import Collection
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
# The files in tests/unit that consist mostly of long simulations.
SLOW_UNITS: Final = (
    "agent/links/test_prober_late_loop.py",
    "agent/links/test_prober_stalls.py",
    "agent/test_memory_footprint.py",
    "ansible/test_action.py",
    "bench/test_load_traces.py",
    "controller/core/incidents/test_correlation_invariants.py",
    "controller/core/incidents/test_grace.py",
    "controller/core/incidents/test_lifecycle.py",
    "controller/core/incidents/test_lifecycle_controller_faults.py",
    "controller/core/notifications/test_final_state.py",
    "controller/core/notifications/test_known_facts.py",
    "controller/core/notifications/test_persistent_faults.py",
    "controller/core/notifications/test_policy.py",
    "controller/core/notifications/test_wait.py",
    "controller/core/test_engine_collectors.py",
    "controller/core/test_engine_health.py",
    "controller/views/test_faults.py",
)
# The files and folders in tests/contract that take too long for the quick group. Find them with `-- --durations=20`.
SLOW_CONTRACTS: Final = (
    "agent/collectors/test_etcd.py",
    "agent/ports/test_probing.py",
    "agent/test_reload.py",
    "agent/unprotected/test_firewall.py",
    "agent/wireguard/test_relay.py",
    "ansible/",
    "controller/accounts/",
    "controller/api/test_alert_rules.py",
    "controller/api/test_api.py",
    "controller/api/test_connections.py",
    "controller/api/test_encoding.py",
    "controller/api/test_history_routes.py",
    "controller/api/test_join_site.py",
    "controller/api/test_oidc.py",
    "controller/api/test_openapi.py",
    "controller/api/test_refusals.py",
    "controller/api/test_settings_routes.py",
    "controller/clock/",
    "controller/ctl/test_accounts.py",
    "controller/ctl/test_commands.py",
    "controller/ctl/test_errors.py",
    "controller/ctl/test_guide.py",
    "controller/ctl/test_upgrade_steps.py",
    "controller/ctl/test_watch.py",
    "controller/maintenance/test_backup.py",
    "controller/mqtt/test_home_assistant.py",
    "controller/notify/test_resolver.py",
    "controller/test_damaged_files.py",
    "controller/test_full_disk.py",
    "controller/test_power_cut.py",
    "controller/test_reload.py",
    "packaging/",
    "runtime/test_failing_disks.py",
    "runtime/test_file_encodings.py",
    "test_rollback.py",
    "test_stored.py",
)


def group_of(test_id: str, fixtures: Collection[str], *, slow: bool = False) -> str:
    """Return the group of the test that has this pytest node ID and these fixtures, and may be marked `slow`."""
    if slow or test_id.removeprefix("tests/unit/").startswith(SLOW_UNITS):
        return "rest"
    if test_id.startswith("tests/contract/"):
        # The quick group does not install PostgreSQL.
        slow = "postgresql" in fixtures or test_id.removeprefix("tests/contract/").startswith(SLOW_CONTRACTS)
        return "rest" if slow else "quick"
    return "quick" if test_id.startswith("tests/unit/") or test_id == FAILOVER else "rest"


def may_have_quick_tests(path: str) -> bool:
    """Return whether a file, or a folder with a trailing slash, can contain a quick test."""
    return FAILOVER.startswith(path) or group_of(path, ()) == "quick"


def start_rank(test_id: str) -> int:
    """Return a sort key that puts the longest files first."""
    file = test_id.removeprefix("tests/contract/").partition("::")[0]
    return LONGEST_CONTRACTS.index(file) if file in LONGEST_CONTRACTS else len(LONGEST_CONTRACTS)
