"""Keeps systemd informed about the running agent: its time limits, and the line that `systemctl status` shows."""

from __future__ import annotations

import logging
import signal
from collections.abc import Collection, Sequence
from typing import Final

from vagus_agent.base.schedule import ticks
from vagus_agent.config import Address
from vagus_agent.links.link import LinkMonitor
from vagus_protocol.messages import LinkState
from vagus_protocol.phrases import join_names
from vagus_runtime.sdnotify import Notifier

log = logging.getLogger("vagus")

# TimeoutStopSec of vagus-agent.service.
_STOP_S: Final = 10.0
# The unit's limits suit a machine that loads the agent's code within this many seconds. A Pi Zero needs about 15.
_USUAL_LOAD_S: Final = 5.0
# One very slow start, as in a boot from a failing card, must not leave a hung agent running for long.
_MAX_SLOWNESS: Final = 6.0


def fit_limits(notifier: Notifier, load_s: float) -> None:
    """Stretch the watchdog and the time to stop, if the machine was slow to load the agent's code, in `load_s` seconds.

    Call this after the event loop has taken over SIGTERM.
    """
    if (slowness := min(load_s / _USUAL_LOAD_S, _MAX_SLOWNESS)) <= 1:
        return
    log.info("loading took %.0f s, so the watchdog and the time to stop are %.1f times as long", load_s, slowness)
    if notifier.watchdog_interval_s is not None:
        notifier.set_watchdog_timeout(2 * notifier.watchdog_interval_s * slowness)
    # A busy event loop can need all of `_STOP_S` to reach its own handler, which Python still calls.
    signal.signal(signal.SIGTERM, lambda *_: notifier.extend_timeout(_STOP_S * slowness))
    # Like the event loop, let the kernel resume the system calls that the signal interrupts.
    signal.siginterrupt(signal.SIGTERM, False)


async def run_watchdog(notifier: Notifier) -> None:
    """Notify systemd's watchdog regularly, to show that the event loop is running."""
    while True:
        notifier.watchdog()
        await ticks.sleep(notifier.watchdog_interval_s or 3600.0)


def status_line(links: Sequence[LinkMonitor], broker: str, moved: Collection[str]) -> str:
    """Summarize the agent's state in one line.

    `broker` is "" while the agent is not connected to a broker. `moved` names the peers that are not on their primary
    path.
    """
    alive = sum(link.state in (LinkState.UP, LinkState.DEGRADED) for link in links)
    parts = [f"{alive} of {len(links)} links up", f"broker {broker}" if broker else "not connected to a broker"]
    if moved:
        parts.append(f"on another path: {join_names(list(moved))}")
    return "; ".join(parts)


def report_missing_addresses(notifier: Notifier, missing: Sequence[Address]) -> None:
    """Explain in the log and in the status line that the agent is waiting for its service addresses."""
    names = " and ".join(map(str, missing))
    remedy = "; ".join(f"sudo ip addr add {address}/{address.max_prefixlen} dev lo" for address in missing)
    log.warning(
        "waiting for service address %s, which this machine does not have yet; to add it manually: %s", names, remedy
    )
    notifier.status(f"waiting for service address {names}, which this machine does not have yet")
    # Report to systemd that the agent is ready. The wait may take minutes, and systemd would abort such a slow start.
    notifier.ready()
