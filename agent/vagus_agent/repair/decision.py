"""Decides whether a restart of tailscaled is safe. Missing evidence is a reason to refuse.

The decision has two steps, because the second one sends packets. A node whose owner has turned Tailscale off must not
contact the coordination server.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, NamedTuple

from vagus_protocol.messages import RestartOutcome

_BACKEND_REFUSALS: Final = {
    "Stopped": RestartOutcome.SWITCHED_OFF,
    "NeedsLogin": RestartOutcome.LOGGED_OUT,
    "NeedsMachineAuth": RestartOutcome.LOGGED_OUT,
}


class RestartRefusal(NamedTuple):
    outcome: RestartOutcome
    detail: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class SavedLogin:
    """The contents of tailscaled's state file, from which a new tailscaled would start."""

    is_logged_in: bool
    wants_running: bool = False
    control_url: str = ""
    # Whether tailscaled itself accepts connections, as it does for Tailscale SSH and `tailscale serve`.
    has_own_servers: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class DaemonFacts:
    """What the machine shows about tailscaled. `backend_state` is None if the LocalAPI does not answer."""

    is_unit_running: bool
    # Whether tailscaled has ended by itself, and systemd has given up on it.
    has_crashed: bool = False
    login: SavedLogin | None = None
    backend_state: str | None = None
    is_key_expired: bool = False
    # tailscaled removes its routes when it leaves the tailnet, and a hang leaves them as they were.
    has_routes: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class TrafficSample:
    """What tailscaled delivered while the node pinged the tailnet's devices."""

    from_devices: bool
    # Whether tailscaled's own address answered. tailscaled then still handles packets.
    from_itself: bool = False


def refusal_for_backend(backend_state: str, *, is_key_expired: bool) -> RestartOutcome | None:
    return _BACKEND_REFUSALS.get(backend_state) or (RestartOutcome.LOGGED_OUT if is_key_expired else None)


def check_daemon(daemon: DaemonFacts) -> RestartRefusal | None:
    """Refuse unless the owner wants tailscaled to run, and a new tailscaled would be logged in."""
    if not (daemon.is_unit_running or daemon.has_crashed):
        return RestartRefusal(RestartOutcome.UNIT_STOPPED)
    if daemon.has_crashed and daemon.backend_state is not None:
        return _unchecked("another tailscaled runs outside tailscaled.service")
    if outcome := refusal_for_backend(daemon.backend_state or "", is_key_expired=daemon.is_key_expired):
        return RestartRefusal(outcome)
    if daemon.login is None:
        return _unchecked("tailscaled's state file is missing, encrypted or unreadable")
    if not daemon.login.is_logged_in:
        return RestartRefusal(RestartOutcome.LOGGED_OUT)
    if not daemon.login.wants_running:
        return RestartRefusal(RestartOutcome.SWITCHED_OFF)
    if daemon.backend_state is None and not (daemon.has_routes or daemon.has_crashed):
        return _unchecked("tailscaled was not connected when it stopped answering, so its key may have expired")
    if daemon.backend_state not in (None, "Running"):
        return _unchecked("tailscaled is still starting")
    return None


def check_network(daemon: DaemonFacts, traffic: TrafficSample, line_error: str) -> RestartRefusal | None:
    """Refuse if a restart could cut traffic. `line_error` is empty if the coordination server has answered."""
    if traffic.from_devices:
        return RestartRefusal(RestartOutcome.CARRIES_TRAFFIC)
    if line_error:
        return RestartRefusal(RestartOutcome.LINE_DOWN, line_error)
    # Connections that end inside tailscaled never reach the kernel, so only the LocalAPI can show them.
    if daemon.backend_state is None and traffic.from_itself and daemon.login and daemon.login.has_own_servers:
        return _unchecked("tailscaled still handles packets, and may carry Tailscale SSH or `tailscale serve`")
    return None


def check_crashed(line_error: str) -> RestartRefusal | None:
    """Decide for a tailscaled that is not running. A start cuts nothing, but without a line it wastes an attempt."""
    return RestartRefusal(RestartOutcome.LINE_DOWN, line_error) if line_error else None


def check_lost_setup(line_error: str, *, has_sessions: bool) -> RestartRefusal | None:
    """Decide for a tailscaled that has lost its address, routes or rule, and so carries only what vagus routes.

    The controller checks that this traffic has a backup. Tailscale SSH needs no route, so its sessions still work.
    """
    if line_error:
        return RestartRefusal(RestartOutcome.LINE_DOWN, line_error)
    return RestartRefusal(RestartOutcome.CARRIES_TRAFFIC, "a Tailscale SSH session is open") if has_sessions else None


def _unchecked(detail: str) -> RestartRefusal:
    return RestartRefusal(RestartOutcome.UNCHECKED, detail)
