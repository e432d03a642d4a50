"""The checks for faults of Tailscale that vagus' own addresses, routes, rules and names would hide.

On a frugal node, no link shows that Tailscale has stopped, so that is a check too.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from vagus_protocol import tailscale_gaps
from vagus_protocol.machine.check import Check, Timing, always
from vagus_protocol.machine.checks.services import FailedUnit
from vagus_protocol.machine.observation import Observation
from vagus_protocol.messages import Report
from vagus_protocol.units import TAILSCALED

BROKEN_TAILSCALE: Final = "broken-tailscale"
TAILSCALE_ROUTING: Final = "tailscale-routing"


class BrokenTailscale(NamedTuple):
    gaps: tuple[str, ...]


class NoMagicDns(NamedTuple):
    pass


class StoppedTailscale(NamedTuple):
    """`state` is Tailscale's own name for its state, or "" if tailscaled does not answer."""

    state: str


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
    """If public names fail too, the check of DNS covers this."""
    status = seen.report.tailscale
    if status is not None and status.backend_state == "Running" and status.names_fail and seen.report.dns is not False:
        yield "magicdns", NoMagicDns()


CHECKS: Final[tuple[Check[Any], ...]] = (
    Check(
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
    Check(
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
    Check(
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
