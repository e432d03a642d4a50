"""Two ways to produce each simulated node's link states.

`ProbedLinks` runs every node's real prober over the simulated network. `CoarseLinks` sends no probes, and picks a
random time for each state change within the limits of a busy pair. It serves large fleets, long runs and the mutants.
"""

from __future__ import annotations

import math
import random
import zlib
from collections.abc import Collection, Mapping, Sequence
from contextlib import nullcontext
from typing import Protocol
from unittest.mock import patch

from msgspec.structs import replace

from sim import settings
from sim.network import SimNetwork
from sim.scheduler import Scheduler, SimProcess
from vagus_agent.config import Config
from vagus_agent.links import pace
from vagus_agent.links.link import DEGRADED, DOWN, SUSPECT, UNKNOWN, UP, LinkChange, LinkMonitor
from vagus_agent.links.move_checks import TrafficGap, VerificationResult
from vagus_agent.links.prober import ProbeDatagram, Prober
from vagus_agent.loop.core.engine import AgentCore
from vagus_protocol.messages import LinkState
from vagus_protocol.usability import ALIVE

Key = tuple[str, str, str]  # A link as (node, peer, path).


class LinkOwner(Protocol):
    """The interface through which a link model talks to a node's agent."""

    @property
    def process(self) -> SimProcess: ...

    @property
    def config(self) -> Config: ...

    core: AgentCore

    def may_copy(self, peer: str) -> bool: ...

    def paths(self) -> Mapping[str, str]:
        """Map each peer to the path that the kernel currently routes over, or "" if there is none."""


# At or above this round-trip packet loss, too few probes get through and the link counts as dead.
_DEAD_LOSS = 0.9
# A link counts as up if its packet loss is below `_DEGRADED_LOSS`, and as degraded otherwise. If the loss is above
# `_FLAPPING_LOSS`, the link also goes down now and then.
_DEGRADED_LOSS = 0.04
_FLAPPING_LOSS = 0.35
# Seconds that the real prober takes to measure how long a move interrupted traffic.
_MEASURE_S = 3.6
# The real prober verifies a path with this many probes, sent in the first half of `_VERIFY_S` seconds.
_VERIFY_PROBES = 5
_VERIFY_S = 1.0
# The simulated traffic is switched on or off at this interval, in seconds.
_TRAFFIC_S = 7.0
# The kernel reports unanswered traffic after 0.17 s, when it sends the next packet.
DOUBT_S = 0.2


class LinkModel:
    """Carries out what an agent's core asks of its sockets. Each model overrides the methods that it needs."""

    def __init__(self, scheduler: Scheduler, network: SimNetwork, rng: random.Random) -> None:
        self._scheduler, self.network, self._rng = scheduler, network, rng

    def start(self, owner: LinkOwner) -> Prober:
        raise NotImplementedError

    def stop(self, node: str) -> None:
        raise NotImplementedError

    def touch(self, node: str) -> None:
        """Let the node's peers notice that its agent froze, thawed, started or stopped."""

    def search_direct_way(self, node: str, peer: str) -> None:
        """Let the node's Tailscale look for a direct way to the peer."""

    def refresh(self, node: str) -> None:
        """Update the time of the last probe reply on the node's links. Call this before the agent reads them."""

    def wake(self, node: str) -> None:
        """Schedule the next poll of the node's prober."""

    def send(self, node: str, sends: Sequence[ProbeDatagram]) -> None: ...

    def glance_at_traffic(self, node: str) -> None: ...

    def protected(self, node: str) -> Collection[str]:
        """Return the peers whose packets the node's kernel would copy. The copies themselves are not simulated."""
        return ()


class _CoarseProber(Prober):
    """A prober that sends nothing. `CoarseLinks` supplies its links and its results."""

    def __init__(self, model: CoarseLinks, owner: LinkOwner) -> None:
        super().__init__(replace(owner.config, peers=()), settings.PROBE_KEY, 1, owner.process.now, 0.0)
        self._model, self._node = model, owner.process.name

    def verify(self, peer: str, path: str, now: float) -> None:
        self._model.verify(self._node, peer, path)

    def measure(self, peer: str, path: str, now: float) -> None:
        self._model.measure(self._node, peer, path)

    def _send_nothing(self, *_: object) -> list[ProbeDatagram]:
        return []

    set_pace = mark_new = check_routes = _send_nothing


class _CoarseLink(LinkMonitor):
    """A link that reports its current packet loss. A real link reports the average over a minute."""

    on_lost = 0.0

    def loss(self, now: float, window: int) -> float | None:
        return self.on_lost if self.round_trip.smoothed is not None else None


class CoarseLinks(LinkModel):
    def __init__(self, scheduler: Scheduler, network: SimNetwork, rng: random.Random) -> None:
        super().__init__(scheduler, network, rng)
        self._processes: dict[str, SimProcess] = {}
        self._links: dict[Key, _CoarseLink] = {}
        # Maps each node to its own links.
        self._links_of: dict[str, list[tuple[Key, _CoarseLink]]] = {}
        self._owners: dict[str, LinkOwner] = {}
        # Maps (node, peer) to the serial number of the running path verification and any error found so far.
        self._verifying: dict[tuple[str, str], tuple[int, str]] = {}
        self._verifications = 0
        # Maps (node, peer) to the serial number of the running measurement of a traffic interruption.
        self._measuring: dict[tuple[str, str], int] = {}
        # `_target` holds the state that each link is scheduled to enter. `_transition` counts each link's scheduled
        # changes, so that an older change can be dropped when a newer one exists.
        self._target: dict[Key, LinkState] = {}
        self._transition: dict[Key, int] = {}
        self._alive: dict[Key, bool] = {}
        network.watchers.append(self._wire_changed)

    def start(self, owner: LinkOwner) -> Prober:
        process, config = owner.process, owner.config
        node = process.name
        self._processes[node] = process
        self._owners[node] = owner
        prober = _CoarseProber(self, owner)
        own_links = self._links_of[node] = []
        for peer in config.peers:
            for path in config.paths_to(peer):
                key = (node, peer.name, path.name)
                link = _CoarseLink(peer.name, path.name, path.idle_interval_s, config.probe, process.now, [])
                self._links[key] = link
                own_links.append((key, link))
                self._target[key] = UNKNOWN
                self._transition[key] = self._transition.get(key, 0) + 1
                self._alive[key] = False
                prober.links.append(link)
        self.touch(node)
        return prober

    def stop(self, node: str) -> None:
        self._owners.pop(node, None)
        for key in [key for key in self._links if key[0] == node]:
            del self._links[key]
        self.touch(node)

    def touch(self, node: str) -> None:
        for other in self.network.nodes:
            if other != node:
                for path in self.network.paths:
                    self._wire_changed(node, other, path)

    def refresh(self, node: str) -> None:
        now = self._processes[node].now
        for key, link in self._links_of[node]:
            if self._alive[key] and link.state in (UP, DEGRADED):
                link.last_reply = now - 0.4 * link.schedule.idle_interval
                out, back = self.network.wires[key], self.network.wires[key[1], key[0], key[2]]
                link.round_trip.smoothed, link.on_lost = out.delay + back.delay, self.network.loss(*key)

    def answers(self, node: str, peer: str, path: str) -> bool:
        """Return whether `peer` would answer a probe from `node` over `path`."""
        peer_process = self._processes.get(peer)
        has_link = (peer, node, path) in self._links
        return has_link and peer_process is not None and peer_process.awake and self.network.both_ways(node, peer, path)

    def _wire_changed(self, a: str, b: str, path: str) -> None:
        self._evaluate((a, b, path))
        self._evaluate((b, a, path))

    def _evaluate(self, key: Key) -> None:
        """Choose the link's next state from the simulated network's condition, and schedule the transition."""
        link = self._links.get(key)
        if link is None:
            return
        node, peer, path = key
        process = self._processes[node]
        loss = self.network.loss(node, peer, path)
        alive = self.answers(node, peer, path) and loss < _DEAD_LOSS
        if self._alive[key] and not alive:
            link.last_reply = process.now
        self._alive[key] = alive
        roll = self._rng.uniform
        idle = link.schedule.idle_interval
        if not alive:
            target = DOWN
            wait = roll(0.02, 0.14 + 0.65 * idle) if link.state is not UNKNOWN else roll(1.0, 1.5)
        else:
            target = UP if loss < _DEGRADED_LOSS else DEGRADED
            if link.state is DOWN:
                wait = roll(0.8, 1.05 + idle)
            elif link.state is UNKNOWN:
                wait = roll(0.2, 0.25 + min(idle, 1.0))
            elif link.state is SUSPECT:
                wait = roll(0.01, 0.1)
            else:
                wait = roll(3.0, 8.0) if target is not link.state else 0.0
        if target is self._target[key] and loss < _FLAPPING_LOSS:
            return
        self._target[key] = target
        self._transition[key] += 1
        process.after(wait, self._step, key, self._transition[key])

    def _step(self, key: Key, transition: int) -> None:
        link = self._links.get(key)
        if link is None or transition != self._transition[key]:
            return
        target = self._target[key]
        loss = self.network.loss(*key)
        roll = self._rng.uniform
        process = self._processes[key[0]]
        if target is DOWN and link.state in (UP, DEGRADED):
            # Like the real prober, mark the link as suspect and check again before declaring it down.
            self._set(key, SUSPECT, "no reply within 20 ms")
            process.after(roll(0.08, 0.25), self._step, key, transition)
        elif target is DOWN:
            self._set(key, DOWN, "5 of 5 burst probes lost")
        elif link.state in (DOWN, UNKNOWN):
            link.last_reply = process.now
            self._set(key, UP, "5 replies in a row")
            if target is not UP:
                process.after(roll(3.0, 8.0), self._step, key, transition)
        elif link.state is SUSPECT:
            self._set(key, link._previous_state, "answered in 10 ms")
            if target is not link.state:
                process.after(roll(3.0, 8.0), self._step, key, transition)
        else:
            self._set(key, target, f"{loss:.0%} of the last minute's probes lost")
        if self._alive[key] and loss >= _FLAPPING_LOSS:
            self._target[key] = target = DOWN if link.state is not DOWN else DEGRADED
            process.after(roll(0.5, 4.0), self._step, key, transition)

    def _set(self, key: Key, state: LinkState, reason: str) -> None:
        link = self._links[key]
        if link.state is state:
            return
        node, peer, _ = key
        process = self._processes[node]
        if state is SUSPECT:
            link._previous_state, link._previous_reason = link.state, link.reason
        change = LinkChange(link, link.state, state, reason, process.now)
        link.state, link.since, link.reason = state, process.now, reason
        self._scheduler.after(self._rng.uniform(0.005, 0.15), self._learn, peer, node)
        if state in (UP, DEGRADED):
            self._learn(node, peer)
        self._owners[node].core.prober.changes.append(change)
        self._deliver_results(node)

    def _deliver_results(self, node: str) -> None:
        self.refresh(node)
        self._owners[node].core.on_probe_results(self._processes[node].now)

    def _learn(self, node: str, peer: str) -> None:
        """Pass the peer's view of their links to `node`, as probes do, if any path carries the peer's packets."""
        peer_process, process = self._processes.get(peer), self._processes.get(node)
        if peer_process is None or process is None or not peer_process.awake or not process.awake:
            return
        if not any(self.network.carries(peer, node, path) for path in self.network.paths):
            return
        changed = False
        for path in self.network.paths:
            own_link, peer_link = self._links.get((node, peer, path)), self._links.get((peer, node, path))
            if own_link is not None and peer_link is not None:
                changed = changed or own_link.peer_state is not peer_link.reported_state
                own_link.peer_state = peer_link.reported_state
        if changed:
            self._owners[node].core.prober.peer_changed = True
            self._deliver_results(node)

    # --- verification ----------------------------------------------------------------------------------------------

    def verify(self, node: str, peer: str, path: str) -> None:
        self._verifications += 1
        number = self._verifications
        self._verifying[node, peer] = (number, "")
        process = self._processes[node]
        for probe in range(_VERIFY_PROBES):
            process.after(probe * _VERIFY_S / 2 / _VERIFY_PROBES, self._probe, node, peer, path, number)
        process.after(_VERIFY_S, self._missed, node, peer, path, number)

    def _probe(self, node: str, peer: str, path: str, number: int) -> None:
        if self._verifying.get((node, peer), (0, ""))[0] != number:
            return
        route = self._owners[node].paths()[peer]
        if not route:
            self._verifying[node, peer] = (number, "no route to the peer")
            return
        peer_process = self._processes.get(peer)
        passes = self.network.passes(node, peer, route) and self.network.passes(peer, node, route)
        if passes and peer_process is not None and peer_process.awake:
            rtt = self.network.delay(node, peer, route) + self.network.delay(peer, node, route)
            self._processes[node].after(rtt, self._echoed, node, peer, path, number, route)

    def _echoed(self, node: str, peer: str, path: str, number: int, route: str) -> None:
        if self._verifying.get((node, peer), (0, ""))[0] != number:
            return
        if route != path:
            self._verifying[node, peer] = (number, f"packets by the kernel's own route went by {route}, not by {path}")
            return
        self._conclude(node, peer, path, True, "packets by the kernel's own route came back")

    def _missed(self, node: str, peer: str, path: str, number: int) -> None:
        running, error = self._verifying.get((node, peer), (0, ""))
        if running == number:
            self._conclude(node, peer, path, False, error or f"none of {_VERIFY_PROBES} packets came back on {path}")

    def _conclude(self, node: str, peer: str, path: str, ok: bool, reason: str) -> None:
        del self._verifying[node, peer]
        self._owners[node].core.prober.proofs.append(VerificationResult(peer, path, ok, reason))
        self._deliver_results(node)

    def measure(self, node: str, peer: str, path: str) -> None:
        number = self._measuring[node, peer] = self._measuring.get((node, peer), 0) + 1
        self._processes[node].after(_MEASURE_S, self._measured, node, peer, path, number)

    def _measured(self, node: str, peer: str, path: str, number: int) -> None:
        if self._measuring[node, peer] == number:
            self._owners[node].core.prober.gaps.append(TrafficGap(peer, path, self._rng.choice((0.0, 0.02, 0.2))))
            self._deliver_results(node)


def has_traffic(a: str, b: str, period: int) -> bool:
    """Return whether a pair has traffic in the given time slot of `_TRAFFIC_S` seconds. About half of all pairs do."""
    return zlib.crc32(f"{a} {b} {period}".encode()) % 2 == 1


def is_crowded(node: str, period: int) -> bool:
    """Return whether the node probes its peers less often in the given time slot. This is true in one slot in four.

    It imitates a real server that has traffic with too many peers to probe all of them at the full rate.
    """
    return zlib.crc32(f"crowded {node} {period}".encode()) % 4 == 0


def can_copy(node: str, period: int) -> bool:
    """Return whether the node's kernel copies packets in the given time slot. This is true in three slots in four."""
    return zlib.crc32(f"copies {node} {period}".encode()) % 4 != 0


class ProbedLinks(LinkModel):
    # A calm fleet has no traffic, so its links are probed rarely.
    calm = False

    def __init__(self, scheduler: Scheduler, network: SimNetwork, rng: random.Random) -> None:
        super().__init__(scheduler, network, rng)
        self._owners: dict[str, LinkOwner] = {}
        self._probers: dict[str, Prober] = {}
        self._traffic: dict[str, dict[str, float]] = {}
        # Maps each node to its received but unread datagrams: (time, sender, path, data).
        self._inbox: dict[str, list[tuple[float, str, str, bytes]]] = {}
        self._poll_at: dict[str, float] = {}
        # Arrival time of the latest packet in each direction of each link.
        self._arrives_at: dict[Key, float] = {}
        network.watchers.append(self._wire_changed)

    def start(self, owner: LinkOwner) -> Prober:
        process = owner.process
        boot = self._rng.getrandbits(64)
        prober = Prober(owner.config, settings.PROBE_KEY, boot, process.now, self._rng.random())
        node = process.name
        self._owners[node], self._probers[node], self._inbox[node] = owner, prober, []
        self._poll_at[node] = math.inf
        process.after(0.0, self._poll, node)
        self._traffic[node] = {}
        return prober

    def glance_at_traffic(self, node: str) -> None:
        owner = self._owners[node]
        core, now = owner.core, owner.process.now
        traffic = {peer: 1e6 for peer in core.links.by_peer if self._has_traffic(node, peer)}
        step = core.on_glance(traffic != self._traffic[node], False, now)
        self._traffic[node] = traffic
        if step == "read":
            crowded = is_crowded(node, int(self._scheduler.now / _TRAFFIC_S))
            with patch.object(pace, "MAX_WATCHED", 0) if crowded else nullcontext():
                core.on_traffic(traffic, (), now)
        core.on_step_done(step, now)
        for peer in traffic:
            self._watch_silence(node, peer)

    def _has_traffic(self, node: str, peer: str) -> bool:
        is_busy = not self.calm and node in self.network.nodes
        return is_busy and has_traffic(*sorted((node, peer)), int(self._scheduler.now / _TRAFFIC_S))

    def protected(self, node: str) -> Collection[str]:
        return [peer for peer in self._owners[node].core.links.by_peer if self._is_protected(node, peer)]

    def _can_copy(self, node: str) -> bool:
        return can_copy(node, int(self._scheduler.now / _TRAFFIC_S))

    def _is_protected(self, node: str, peer: str) -> bool:
        owner = self._owners[node]
        if not owner.may_copy(peer) or not self._can_copy(node):
            return False
        standbys = {path.name for path in owner.config.paths if not path.metered} - {owner.paths()[peer]}
        links = owner.core.links.by_peer[peer]
        return any(link.path in standbys and link.state in (*ALIVE, SUSPECT) for link in links)

    def _is_silent(self, node: str, peer: str) -> bool:
        """Return whether the node has traffic for `peer`, but can receive nothing over their current path."""
        path = self._owners[node].paths()[peer]
        return bool(path) and self._has_traffic(node, peer) and not self.network.carries(peer, node, path)

    def _wire_changed(self, a: str, b: str, path: str) -> None:
        for node, peer in ((a, b), (b, a)):
            if node in self._owners and peer in self._owners[node].paths():
                self._watch_silence(node, peer)

    def _watch_silence(self, node: str, peer: str) -> None:
        if self._is_silent(node, peer):
            self._owners[node].process.after(DOUBT_S, self._report_doubt, node, peer)

    def _report_doubt(self, node: str, peer: str) -> None:
        """Notify the prober as the kernel does, if the peer is still silent."""
        if self._is_silent(node, peer) and self._is_protected(node, peer):
            owner = self._owners[node]
            self._probers[node].on_doubt(peer, owner.paths()[peer], owner.process.now)
            self.wake(node)

    def stop(self, node: str) -> None:
        self._owners.pop(node, None)
        self._probers.pop(node, None)
        self._inbox.pop(node, None)

    def wake(self, node: str) -> None:
        process = self._owners[node].process
        due = self._probers[node].deadline - process.clock_offset
        if due < self._poll_at[node]:
            self._poll_at[node] = due
            process.after(max(due - self._scheduler.now, 0.0), self._timer, node, due)

    def _timer(self, node: str, due: float) -> None:
        # Ignore this timer if it was replaced by one with an earlier deadline.
        if self._poll_at[node] == due:
            self._poll_at[node] = math.inf
            self._poll(node)

    def _poll(self, node: str) -> None:
        """Run the prober as the real agent does: read all received datagrams first, then handle timeouts."""
        prober, owner = self._probers[node], self._owners[node]
        process = owner.process
        inbox, self._inbox[node] = self._inbox[node], []
        for at, sender, path, data in inbox:
            held = self._scheduler.now - at
            self.send(node, prober.on_datagram(data, sender, path, process.now - held, process.now, held))
        self.send(node, prober.poll(process.now))
        owner.core.on_probe_results(process.now)
        if node in self._probers:
            self.wake(node)

    def send(self, node: str, sends: Sequence[ProbeDatagram]) -> None:
        process, network = self._owners[node].process, self.network
        sender = self._owners[node].config.node
        for send in sends:
            path = send.path if send.pinned else self._owners[node].paths()[send.peer]
            if not path or not network.interfaces[sender, path]:
                reason = f"there is no way out by {path or 'any path'}"
                if send.pinned:
                    self.send(node, self._probers[node].on_send_refused(send.peer, path, reason, process.now))
                else:
                    self._probers[node].on_unroutable(send.peer, reason)
            # A clone has the original's WireGuard key, but Tailscale drops its packets from the original's address.
            elif (node == sender or path == "backup") and network.passes(sender, send.peer, path):
                wire, receiver = (sender, send.peer, path), send.peer
                if path == "backup":
                    network.endpoints[send.peer, sender] = node
                    receiver = network.endpoints.get((sender, send.peer), receiver)
                copies = 2 if self._rng.random() < network.wires[wire].duplicate else 1
                for _ in range(copies):
                    at = self._scheduler.now + network.delay(*wire)
                    if not network.wires[wire].reorder:
                        # Keep packets in order, so that jitter alone does not reorder them.
                        at = self._arrives_at[wire] = max(at, self._arrives_at.get(wire, 0.0))
                    self._scheduler.at(at, self._arrive, receiver, sender, path, send.data)

    def _arrive(self, node: str, sender: str, path: str, data: bytes) -> None:
        if node not in self._inbox or not self.network.interfaces[self._owners[node].config.node, path]:
            return
        self._inbox[node].append((self._scheduler.now, sender, path, data))
        if len(self._inbox[node]) == 1:
            self._owners[node].process.at_once(self._poll, node)
