"""The faults of Tailscale that vagus' own addresses, routes, rules and names would hide.

On a frugal node, no link shows that Tailscale has stopped, so that is a row too. So is a key that is about to
expire.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from vagus_faults.observation import Observation
from vagus_faults.spec import FaultSpec, Timing, always
from vagus_faults.specs.services import FailedUnit
from vagus_protocol import tailscale_gaps
from vagus_protocol.durations import seconds
from vagus_protocol.labels import node_labels
from vagus_protocol.messages import Report
from vagus_protocol.phrases import join_limited
from vagus_protocol.units import TAILSCALED

BROKEN_TAILSCALE: Final = "broken-tailscale"
TAILSCALE_ROUTING: Final = "tailscale-routing"
_KEY: Final = "tailscale-key"
_KEY_CODES: Final = ("expiring-tailscale-key", "due-tailscale-key")
# The first and the last warning come this many seconds before a key expires.
_KEY_NOTICE_S, _KEY_DUE_S = 14 * 86_400.0, 2 * 86_400.0


class BrokenTailscale(NamedTuple):
    gaps: tuple[str, ...]


class NoMagicDns(NamedTuple):
    pass


class StoppedTailscale(NamedTuple):
    """`state` is Tailscale's own name for its state, or "" if tailscaled does not answer."""

    state: str


class ExpiringKey(NamedTuple):
    """`left_s` is rounded to hours. `others` are the nodes whose keys expire in the same week."""

    left_s: float
    others: tuple[str, ...]


def _expiring_key(seen: Observation) -> list[tuple[str, ExpiringKey]]:
    """Once a key has expired, its dead links report that. A warning that is already open stays until the next login."""
    if _is_key_unknown(seen, _KEY):
        return []
    left_s = seen.report.tailscale.key_expires_s if seen.report.tailscale is not None else None
    keys, has_warning = seen.fleet.key_expiries, any(seen.is_open(code, _KEY) for code in _KEY_CODES)
    # A node that ignores its key leaves it to the others to warn of theirs.
    is_shared = left_s is not None and not seen.rules.ignores(_KEY, _KEY_CODES)
    keys.note(seen.node, left_s if is_shared else None, seen.now, has_warning=has_warning)
    if left_s is None or left_s >= _KEY_NOTICE_S or keys.is_covered(seen.node, seen.now):
        return []
    if left_s <= 0 and not has_warning:
        return []
    return [(_KEY, ExpiringKey(math.ceil(max(left_s, 0.0) / 3600) * 3600.0, keys.named_with(seen.node, seen.now)))]


def _is_key_unknown(seen: Observation, _subject: str) -> bool:
    status = seen.report.tailscale
    return status is not None and status.backend_state != "Running" and status.key_expires_s is None


def _describe_key(key: ExpiringKey) -> str:
    others = f". The keys of {join_limited(node_labels(key.others))} expire in the same week"
    if len(key.others) == 1:
        others = f". The key of {node_labels(key.others)[0]} expires in the same week"
    return (f"it expires in {seconds(key.left_s)}" if key.left_s else "it has expired") + others * bool(key.others)


def _stopped(seen: Observation) -> Iterator[tuple[str, StoppedTailscale]]:
    status = seen.report.tailscale
    is_watched = seen.around.is_frugal or seen.is_open("stopped-tailscale", "tailscale-state")
    if is_watched and status is not None and (status.error or status.backend_state != "Running"):
        yield "tailscale-state", StoppedTailscale("" if status.error else status.backend_state)


def is_failed_tailscaled(facts: object) -> bool:
    return isinstance(facts, FailedUnit) and facts.name == TAILSCALED


def current_gaps(report: Report) -> tuple[str, ...] | None:
    """Return None if the gaps are unknown, as they are while Tailscale is not running."""
    if report.tailscale is None:
        return ()
    return report.tailscale.gaps if report.tailscale.backend_state == "Running" else None


def _no_magic_dns(seen: Observation) -> Iterator[tuple[str, NoMagicDns]]:
    """If public names fail too, the row for DNS covers this."""
    status = seen.report.tailscale
    if status is not None and status.backend_state == "Running" and status.names_fail and seen.report.dns is not False:
        yield "magicdns", NoMagicDns()


_KEY_COLUMNS: Final[dict[str, Any]] = {
    "facts": ExpiringKey,
    "fixed_subject": _KEY,
    "is_hidden": _is_key_unknown,
    # An owner who renews the keys one by one gets this long before the next node takes over the warning.
    "timing": Timing(hold_s=900.0),
    "recovery": "the Tailscale key of {node} no longer expires soon",
    "detail": _describe_key,
    "impact": "a node with an expired key drops out of Tailscale",
    "remedy": lambda _: (
        'Choose "Disable key expiry" for each of your nodes in Tailscale\'s admin console, or log in again on each '
        "with `sudo tailscale up --force-reauth`"
    ),
    "is_remedy_local": False,
    "has_reminders": False,
}

SPECS: Final[tuple[FaultSpec[Any], ...]] = (
    FaultSpec(
        **_KEY_COLUMNS,
        code="due-tailscale-key",
        find=lambda seen: [each for each in _expiring_key(seen) if each[1].left_s <= _KEY_DUE_S],
        stage_of="expiring-tailscale-key",
        title="the Tailscale key of {node} must be renewed now",
    ),
    FaultSpec(
        **_KEY_COLUMNS,
        code="expiring-tailscale-key",
        find=lambda seen: [each for each in _expiring_key(seen) if each[1].left_s > _KEY_DUE_S],
        title="the Tailscale key of {node} expires soon",
    ),
    FaultSpec(
        code=BROKEN_TAILSCALE,
        find=lambda seen: [(TAILSCALE_ROUTING, BrokenTailscale(gaps))] if (gaps := current_gaps(seen.report)) else [],
        facts=BrokenTailscale,
        fixed_subject=TAILSCALE_ROUTING,
        is_hidden=lambda seen, _: current_gaps(seen.report) is None,
        # A starting tailscaled needs seconds. The alert must come before the restart, also soon after a boot.
        # The fault ends quickly, so that the restart and the recovery share one notification.
        timing=Timing(hold_s=60.0, clear_s=10.0, counts_during_boot=True),
        title="Tailscale's routing is broken on {node}",
        recovery="Tailscale's routing works again on {node}",
        detail=lambda broken: tailscale_gaps.describe(broken.gaps),
        impact=tailscale_gaps.IMPACT,
        remedy=lambda broken: tailscale_gaps.remedy(broken.gaps),
        ends_with_repair=True,
        explains=dict.fromkeys(("dns-failure", "magicdns-failure"), always),
    ),
    FaultSpec(
        code="stopped-tailscale",
        find=_stopped,
        facts=StoppedTailscale,
        fixed_subject="tailscale-state",
        is_hidden=lambda seen, _: seen.report.tailscale is None,
        timing=Timing(hold_s=60.0, clear_s=10.0, counts_during_boot=True),
        title="Tailscale is not working on {node}",
        recovery="Tailscale works again on {node}",
        detail=lambda stopped: f"its state is {stopped.state}" if stopped.state else "tailscaled does not answer",
        impact="the tailnet may not reach the node",
        remedy=lambda stopped: (
            "run `sudo tailscale up`" if stopped.state else "run `sudo systemctl restart tailscaled`"
        ),
        explains=dict.fromkeys(("dns-failure", "failing-check"), always),
    ),
    FaultSpec(
        code="magicdns-failure",
        find=_no_magic_dns,
        facts=NoMagicDns,
        fixed_subject="magicdns",
        is_hidden=lambda seen, _: seen.report.tailscale is not None and seen.report.tailscale.names_fail is not False,
        # The agent looks up one name a minute, so this takes several failures in a row.
        timing=Timing(hold_s=180.0),
        title="MagicDNS does not work on {node}",
        recovery="MagicDNS works again on {node}",
        impact="only the tailnet's names that vagus keeps in /etc/hosts still resolve",
        remedy=lambda _: "check whether another program has overwritten /etc/resolv.conf, and then restart tailscaled",
        ends_with_repair=True,
        can_be_harmless=True,
    ),
)
