"""A cheap model of an agent, for fleets of hundreds of nodes in virtual time.

The model loads the settings that a join line writes. It uses the agent's own code to choose its peers from the roster,
to announce them, and to time, shorten and compress its reports. The machine's metrics and the probes are made up: a
link works if both ends list each other, and a failure is noticed after `NOTICE_S`. The model makes no move by
itself, but follows the controller's assignments.
"""

from __future__ import annotations

import math
import random
from base64 import b64encode
from hashlib import sha256
from typing import Final, Protocol

from msgspec.structs import replace

from vagus_agent.base.settings.paths import offers_relay
from vagus_agent.config import Config
from vagus_agent.links import pace
from vagus_agent.uplink import batching, report, roster
from vagus_agent.uplink.batching import ReportBatcher, ReportTiming
from vagus_protocol import __version__, compression, topics
from vagus_protocol import messages as m
from vagus_protocol.codec import decode, encode
from vagus_protocol.signing import open_roster, open_sealed, seal_card

# Seconds after which an idle link that gets no replies is down.
NOTICE_S: Final = 8.0
_REPORT_S: Final = 2.0
_GB: Final = 2**30


class AgentWorld(Protocol):
    now: float
    agents: dict[str, ModelledAgent]

    @property
    def wall(self) -> float: ...
    def after(self, delay_s: float, call: object, *arguments: object) -> None: ...
    def from_agent(self, topic: str, payload: bytes, *, retain: bool = False) -> None: ...
    def hides(self, a: str, b: str) -> bool: ...


class _ModelledLink:
    def __init__(self, now: float) -> None:
        self.state, self.since, self.added_at = m.LinkState.UNKNOWN, now, now
        self.replied_at: float | None = None
        self.pinged_since: float | None = None
        self.is_hidden = False


class ModelledAgent:
    """Set `has_power` to False for a dead machine, `is_running` for a crashed agent, `has_overlay` for Tailscale.

    Without `has_line`, no path works. `failed_units`, `disk_used` and `temperature_c` give the machine its faults.
    `talks_to` names the monitored peers with application traffic, and `report_s` can make the reports rarer.
    """

    def __init__(self, world: AgentWorld, config: Config, key: bytes) -> None:
        self.has_power = self.is_running = self.has_overlay = self.has_line = True
        self.failed_units: tuple[str, ...] = ()
        self.talks_to: set[str] = set()
        # All members of the node's etcd cluster, if it runs etcd. The first one leads, and must stay up.
        self.etcd_members: tuple[str, ...] = ()
        self.report_s = _REPORT_S
        self.wants_frugal = self.is_frugal = False
        self._reported_at = -math.inf
        self.disk_used, self.temperature_c = 0.31, 48.0
        self.config = self._file_config = config
        self.name = config.node
        self.version = __version__
        self.roster: m.Roster | None = None
        self.refused: dict[str, str] = {}
        self._world, self._key = world, key
        self._random = random.Random(self.name)
        self._id = sha256(self.name.encode())
        self._links: dict[tuple[str, str], _ModelledLink] = {}
        # The path to each peer that the controller has assigned.
        self._paths: dict[str, str] = {}
        self._batcher = ReportBatcher()
        self._calm_load: float | None = None
        self._seq = self._event_seq = 0

    @property
    def peers(self) -> set[str]:
        return {peer.name for peer in self.config.peers}

    @property
    def session(self) -> str:
        return self.name

    @property
    def boot_id(self) -> str:
        return self._id.hexdigest()[:32]

    def start(self) -> None:
        self._announce()
        self._world.after(self._random.uniform(0, _REPORT_S), self._tick)

    def stop(self) -> None:
        """Shut the agent down cleanly."""
        self.is_running = False
        self._publish("presence", encode(report.stopped_presence(self.config, self.session)), retain=True)

    def resume(self, retained_roster: bytes) -> None:
        self.has_power = self.is_running = True
        self._links.clear()
        self._reported_at = -math.inf
        self.on_roster(retained_roster)
        self._announce()

    def on_controller(self, payload: bytes) -> None:
        if isinstance(presence := decode(payload, m.ControllerPresence), m.ControllerPresence):
            self._calm_load = presence.calm_load

    def on_roster(self, payload: bytes) -> None:
        if not (self.has_power and self.is_running):
            return
        received = open_roster(payload, self._key, self.config.fleet, self.name)
        assert isinstance(received, m.Roster), received
        before, self.roster = self.config, received
        self.config, self.refused = roster.merge(self._file_config, received)
        if (frugal := received.frugal) != self.is_frugal:
            self.is_frugal, self._batcher = frugal, batching.FrugalBatcher() if frugal else ReportBatcher()
        if self.config != before:
            self._announce()

    def on_desired(self, payload: bytes) -> None:
        if not (self.has_power and self.is_running):
            return
        desired = open_sealed(payload, self._key, self.config.fleet, self.name)
        assert isinstance(desired, m.Desired), desired
        self._paths = {peer: assignment.path for peer, assignment in desired.assignments.items()}
        epoch, generation = desired.epoch, desired.generation
        working = {key for key, link in self._links.items() if link.state is m.LinkState.UP}
        verifications = {
            peer: m.Verification(
                path=path, epoch=epoch, generation=generation, state="verified" if (peer, path) in working else "failed"
            )
            for peer, path in self._paths.items()
            if desired.assignments[peer].trial
        }
        observed = m.Observed(
            v=1, node=self.name, session=self.session, epoch=epoch, generation=generation,
            state=m.ObservedState.APPLIED, paths=self._paths, verifications=verifications,
        )  # fmt: skip
        self._publish("observed", encode(observed), retain=True)

    def _publish(self, leaf: topics.NodeLeaf, payload: bytes, *, retain: bool = False) -> None:
        self._world.from_agent(topics.node(self.config.fleet, self.name, leaf), payload, retain=retain)

    def _announce(self) -> None:
        config, key = self.config, b64encode(self._id.digest()).decode()
        member = m.Member(
            name=self.name,
            addresses=tuple(map(str, config.addresses)),
            paths={path.name: tuple(map(str, path.tunnel.addresses)) if path.tunnel else () for path in config.paths},
            tunnels={
                path.name: m.Tunnel(key=key, endpoint=path.endpoint, port=path.tunnel.port, relay=offers_relay(path))
                for path in config.paths
                if path.tunnel is not None
            },
            tailscale=m.TailscaleLogin(id=f"n{self._id.hexdigest()[:10]}CNTRL", name=self.name),
        )
        member = replace(member, wants_frugal=True) if self.wants_frugal else member
        card = seal_card(m.Card(v=1, fleet=config.fleet, member=member), self._key)
        machine = self._id.hexdigest()[:16]
        config = replace(config, report=replace(config.report, interval_s=self.report_s))
        presence = report.online_presence(config, self.session, self.boot_id, self.version, machine, card)
        self._publish("presence", encode(presence), retain=True)

    def _tick(self) -> None:
        self._world.after(_REPORT_S, self._tick)
        if not (self.has_power and self.is_running):
            return
        now = self._world.now
        self._probe_links()
        if self.report_s > _REPORT_S:
            if now - self._reported_at >= self.report_s:
                self._reported_at, timing = now, ReportTiming(self.report_s, 0.0, ())
                self._publish("report", report.encode_report(self._next_report(self._system(), timing)))
            return
        states = [(key, link.state, link.is_hidden, link.pinged_since) for key, link in self._links.items()]
        self._batcher.observe(self._calm_load, (), None, states, now)
        system = self._system()
        if self._batcher.is_holding(now) and self._batcher.hold(system, now):
            return
        if timing := self._batcher.plan(_REPORT_S, system, None, now):
            self._send_report(report.encode_report(self._next_report(system, timing)), system)

    def _probe_links(self) -> None:
        """Update all links, and publish an event for each that has changed."""
        now = self._world.now
        keys = [(peer.name, path.name) for peer in self.config.peers for path in self.config.paths_to(peer)]
        self._links = {key: self._links.get(key) or _ModelledLink(now) for key in keys}
        for peer, path in [key for key, link in self._links.items() if self._probe(*key, link)]:
            self._event_seq += 1
            links = tuple(self._describe(*key) for key in keys if key[0] == peer)
            event = m.Event(
                v=1, node=self.name, session=self.session, seq=self._event_seq, kind=m.EventKind.LINK,
                text=f"{path} to {peer} has changed", peer=peer, path=path, links=links,
            )  # fmt: skip
            self._publish("event", encode(event))

    def _next_report(self, system: m.System, timing: ReportTiming) -> m.Report:
        self._seq += 1
        broker = self.config.mqtt.brokers[0]
        return m.Report(
            v=1, node=self.name, session=self.session, seq=self._seq, boot_id=self.boot_id, system=system,
            links=tuple(self._describe(*key) for key in self._links), event_seq=self._event_seq, unprotected=(),
            broker=f"{broker.host}:{broker.port}", dns=True, units=m.Units(failed=self.failed_units),
            tailscale=m.Tailscale(backend_state="Running"), access=m.Access(state="unrestricted"),
            clock=round(self._world.wall), etcd=self._etcd(), **timing._asdict(),
        )  # fmt: skip

    def _etcd(self) -> m.Etcd | None:
        if not self.etcd_members:
            return None
        return m.Etcd(
            answering=True, member_id=self.name, leader_id=self.etcd_members[0], term=2, applied_index=100,
            read_s=0.004, members=tuple(m.EtcdMember(id=name, name=name) for name in self.etcd_members),
        )  # fmt: skip

    def _send_report(self, payload: bytes, system: m.System) -> None:
        now = self._world.now
        if self._batcher.is_calm(now) or len(self._links) > report.FEW_LINKS:
            compressed = compression.compress(payload)
            self._world.from_agent(topics.compressed(self.config.fleet, self.name), compressed)
        else:
            self._publish("report", payload)
        self._batcher.record_sent(len(payload), system, None, now)

    def _probe(self, peer: str, path: str, link: _ModelledLink) -> bool:
        """Update the link, and return whether its state has changed."""
        now, other, before = self._world.now, self._world.agents[peer], link.state
        link.is_hidden = self._world.hides(self.name, peer)
        has_path = path != self.config.paths[0].name or (self.has_overlay and other.has_overlay)
        is_reachable = other.has_power and self.has_line and other.has_line and has_path and not link.is_hidden
        answers = is_reachable and other.is_running and (self.name, path) in other._links
        if answers:
            link.state, link.replied_at = m.LinkState.UP, now
        elif now - (link.replied_at or link.added_at) >= NOTICE_S and not link.is_hidden:
            link.state = m.LinkState.DOWN
        is_pinged = is_reachable and link.state is m.LinkState.DOWN
        link.pinged_since = (link.pinged_since or now) if is_pinged else None
        if link.state is not before:
            link.since = now
        return link.state is not before

    def _describe(self, peer: str, path: str) -> m.Link:
        now, link = self._world.now, self._links[peer, path]
        is_up, is_primary = link.state is m.LinkState.UP, path == self.config.paths[0].name
        is_current = path == self._paths.get(peer, self.config.paths[0].name)
        reports_traffic = link.state is m.LinkState.DOWN and self._monitors(peer)
        return m.Link(
            peer=peer,
            path=path,
            state=m.LinkState.UNKNOWN if link.is_hidden else link.state,
            since_s=round(now - link.since, 3),
            rtt_s=round(0.04 + self._random.expovariate(1000), 6) if is_up else None,
            jitter_s=round(self._random.expovariate(2000), 6) if is_up else None,
            loss_10s=0.0 if is_up else None,
            loss_60s=0.0 if is_up else None,
            proven_s=None if link.replied_at is None else round(now - link.replied_at, 3),
            peer_state=m.LinkState.UP if is_up else None,
            relay=m.Relay.DIRECT if is_up and is_primary else None,
            transport=m.Transport.DIRECT if is_up else "",
            current=is_current,
            every_s=self._probe_interval_s(peer, path, carries=is_current),
            unlisted=link.is_hidden,
            pinged_s=None if link.pinged_since is None else round(now - link.pinged_since, 3),
            **({"has_traffic": peer in self.talks_to} if reports_traffic else {}),
        )

    def _probe_interval_s(self, peer: str, path: str, *, carries: bool) -> float:
        """Return the interval that a real agent would choose for the link. Only etcd and `talks_to` have traffic."""
        link, quiet_s = self._links[peer, path], self.config.probe.quiet_interval_s
        base_s = next(each.idle_interval_s for each in self.config.paths if each.name == path)
        is_down = link.state is m.LinkState.DOWN
        if self._monitors(peer):
            down_s = self._world.now - link.since if is_down else None
            return pace.monitored_interval(base_s, quiet_s, busy=peer in self.talks_to, down_s=down_s)
        plain_s = pace.probe_interval(base_s, quiet_s, watched=peer in self.etcd_members, carries=carries, down=is_down)
        return pace.protected_interval(plain_s, quiet_s)

    def _monitors(self, peer: str) -> bool:
        return not (self.config.steering.enabled and self._world.agents[peer].config.steering.enabled)

    def _system(self) -> m.System:
        def between(low: float, high: float, digits: int = 3) -> float:
            return round(self._random.uniform(low, high), digits)

        user, kernel = between(0.01, 0.04), between(0.005, 0.02)
        free_bytes = round(29 * (1 - self.disk_used)) * _GB
        return m.System(
            cores=4, load1=between(0.1, 0.3, 2), load5=between(0.15, 0.2, 2), load15=0.17,
            uptime_s=round(86_400 + self._world.now), runnable=1, blocked=0, active_mean=between(0, 0.3, 2),
            cpu_user=user, cpu_system=kernel, cpu_iowait=0.0, cpu_steal=0.0, cpu_idle=round(1 - user - kernel, 3),
            memory_bytes=4 * _GB, memory_available_bytes=3 * _GB + 4096 * self._random.randrange(999), oom_kills=0,
            disks=(m.Disk(mount="/", used=self.disk_used, free_bytes=free_bytes, inodes_used=0.08, errors=0),),
            disk_io=(m.DiskIo(device="mmcblk0", busy=between(0, 0.01), write_bps=between(0, 9000, 0)),),
            net_io=tuple(
                m.NetIo(interface=name, received_bps=between(300, 2000, 0), sent_bps=between(300, 2000, 0))
                for name in ("eth0", *(path.interface for path in self.config.paths))
            ),
            temperature_c=between(self.temperature_c - 1, self.temperature_c + 1, 1),
            throttling=m.Throttling(), omitted_mounts=0,
        )  # fmt: skip
