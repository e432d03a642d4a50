"""Explains why peers get no packet copies, and finds etcd members that should always get them. Does no I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from math import ceil
from typing import Final

from vagus_agent.config import Config
from vagus_agent.diagnostics import volume
from vagus_agent.diagnostics.model import ANSWERING_STATES, AgentStatus
from vagus_agent.links.obstacle import Obstacle
from vagus_agent.links.pace import can_fail_over
from vagus_protocol.messages import Copies, CopyState, CopySupport
from vagus_protocol.phrases import join_names

# The kernel modules that the table vagus-copies needs. The kernel loads them when the agent writes the table.
MODULES: Final = (
    "nf_tables",
    "nft_dup_ipv4",
    "nft_dup_ipv6",
    "nft_log",
    "nfnetlink_log",
    "nft_limit",
    "nft_hash",
    "nft_numgen",
)

_SUBJECT: Final = "copies"
_FALLBACK: Final = "Failover still works with fast probing, but a cut loses packets until the route has moved"
# etcd's default heartbeat interval and election timeout.
_HEARTBEAT_S, _ELECTION_S = 0.1, 1.0
# Linux retransmits a TCP segment this many seconds after its acknowledgement was due.
_RETRANSMIT_S: Final = 0.2
# The election timeout should exceed the estimated stall by this factor, because a busy machine adds its own delays.
_MARGIN: Final = 1.5


def asks_for_always(config: Config) -> bool:
    """Return whether the settings ask to always copy some of this node's traffic.

    A fleet may set `always_etcd` on all nodes, so it counts only on a node with an etcd member.
    """
    return bool(config.copies.always_ports) or (config.copies.always_etcd and config.etcd is not None)


def unavailable(error: str, missing: Sequence[str] | None) -> Obstacle:
    """Explain that the kernel refused the table. `missing` lists the modules that it lacks, or is None if unknown."""
    cause = f"the kernel refused the nftables rules ({error})"
    if missing:
        cause = f"the kernel lacks {', '.join(missing)}"
        remedy = "install a kernel with these modules (on Ubuntu, try the package linux-modules-extra), and reboot"
    elif missing is None:
        remedy = (
            f"reboot if the kernel was upgraded. In a container, run `sudo modprobe -a {' '.join(MODULES)}` "
            "on the host, and restart the agent"
        )
    else:
        remedy = (
            f"run `sudo modprobe -a {' '.join(MODULES)} && sudo systemctl restart vagus-agent`. If that does not "
            "help, check that no other program uses the NFLOG group with the number of probe.port"
        )
    return _obstacle("copies-unavailable", f"packet copies are unavailable, because {cause}. {_FALLBACK}", remedy)


def find_notes(config: Config, agent: AgentStatus, copies: Copies) -> Iterator[Obstacle]:
    """Yield the notes for a node whose kernel has not refused the table."""
    if copies.support == CopySupport.OFF:
        ignored = ", so always_ports and always_etcd have no effect" if asks_for_always(config) else ""
        yield _obstacle("copies-off", f"packet copies are turned off by copies.enabled{ignored}. {_FALLBACK}")
        return
    monitored = {peer.name for peer in config.peers if config.roster is not None and not can_fail_over(config, peer)}
    for state, (reason, remedy) in _reasons(config).items():
        if peers := [peer.peer for peer in copies.peers if peer.state == state and peer.peer not in monitored]:
            text = f"packets to {join_names(peers)} are not copied, because {reason}. {_FALLBACK}"
            yield _obstacle(f"copies-{state}", text, remedy)
    yield from _check_etcd_timers(config, agent, copies)


def _reasons(config: Config) -> dict[CopyState, tuple[str, str]]:
    """Map each state without copies to its reason and its remedy."""
    not_allowed = (
        "the controller has not allowed them",
        'check that the controller has failover.mode = "auto", and that no pause or maintenance window is active',
    )
    return {
        CopyState.NOT_ALLOWED: not_allowed if config.automatic else ("this node has automatic = false", ""),
        CopyState.PEER_UNSUPPORTED: (
            "the other end's copies are off or unavailable",
            "check copies.enabled on the other end, and look for the kernel's error in its agent's log",
        ),
        CopyState.NO_STANDBY: ("no other path is known to work", "restore the paths that are down"),
        CopyState.METERED: ("every other path that works is metered", ""),
    }


def _check_etcd_timers(config: Config, agent: AgentStatus, copies: Copies) -> Iterator[Obstacle]:
    """Recommend `always_etcd` if a cut of the link to another member could start an election."""
    if (etcd := agent.etcd) is None or config.copies.always_etcd:
        return
    always = tuple(f":{port}" for port in copies.always_ports)
    if all(url.endswith(always) for member in etcd.members for url in member.peer_urls):
        return
    heartbeat_s, election_s = etcd.heartbeat_s or _HEARTBEAT_S, etcd.election_s or _ELECTION_S
    stalls = {
        peer.peer: stall_s
        for peer in copies.peers
        if peer.state == CopyState.READY and peer.peer in agent.etcd_peers
        if (stall_s := _stall_s(config, agent, peer.peer, heartbeat_s)) is not None and _MARGIN * stall_s > election_s
    }
    if not stalls:
        return
    worst_s, others = max(stalls.values()), len(agent.etcd_peers)
    text = (
        f"a cut can stall etcd's heartbeats to {', '.join(stalls)} for about {worst_s * 1000:.0f} ms, which risks an "
        f"election with a timeout of {election_s * 1000:.0f} ms"
    )
    remedy = (
        f"raise the election timeout to {ceil(_MARGIN * worst_s * 10) * 100} ms, or set copies.always_etcd = true on "
        f"every member. The copies cost up to {round(others * volume.etcd_mb(heartbeat_s), -1):.0f} MB a day here "
        f"({others} × ({volume.ETCD_IDLE_MB} MB + {volume.ETCD_HEARTBEAT_BYTES} bytes every "
        f"{heartbeat_s * 1000:.0f} ms)), plus the traffic of etcd's writes"
    )
    yield _obstacle("copies-etcd-timers", text, remedy)


def _stall_s(config: Config, agent: AgentStatus, peer: str, heartbeat_s: float) -> float | None:
    """Estimate for how long a cut interrupts etcd's heartbeats to `peer`. Return None if a round trip is unknown.

    The first heartbeat after the cut is lost, because the path is not in doubt yet. Only its retransmission is copied.
    That copy and its response then travel over the standby path.
    """
    unmetered = {path.name for path in config.paths if not path.metered}
    links = [link for link in agent.links if link.peer == peer and link.state in ANSWERING_STATES]
    current_s = next((link.rtt_s for link in links if link.current), None)
    standby_s = next((link.rtt_s for link in links if not link.current and link.path in unmetered), None)
    if current_s is None or standby_s is None:
        return None
    return heartbeat_s + current_s + _RETRANSMIT_S + standby_s


def _obstacle(code: str, text: str, remedy: str = "") -> Obstacle:
    return Obstacle(code=code, subject=_SUBJECT, text=text, remedy=remedy)
