"""Test helper: a fleet of several homes and its controller, seen as their owner sees them."""

from __future__ import annotations

from msgspec.structs import replace

from sim.engine.assessment.owner_harness import STEP_S, default_channel
from sim.engine.engine_harness import KEY, MemoryOutbox
from vagus_controller.config import NotifyConfig
from vagus_controller.core.engine import Engine
from vagus_controller.core.fleet.line import LineTest
from vagus_controller.views.snapshot import EngineSnapshot
from vagus_lab.offline import messages as build
from vagus_lab.offline.notifications import NOON
from vagus_protocol import topics
from vagus_protocol.codec import encode


class HomesHarness:
    """`homes` maps each home to its nodes. The controller and the broker are in the first home.

    The homes in `offline` have lost their line, and the nodes in `off` their power. The machines in `stopped` run no
    agent. `dead` holds each (pair, path) that is cut. With `checks_internet`, a channel is on the internet.
    """

    def __init__(self, homes, *, named=True, etcd=(), checks_internet=False):
        self.home_of = {node: home for home, nodes in homes.items() for node in nodes.split()}
        self.own_home = next(iter(homes))
        self.named, self.etcd, self.checks_internet = named, etcd, checks_internet
        self.offline, self.off, self.stopped, self.dead = set(), set(), set(), set()
        self.now, self.seq = 1000.0, 0
        self.outbox = MemoryOutbox()
        self.config = build.config(notify=NotifyConfig(channel=(default_channel(),)))
        self._retained, self._down_since, self._runs = {}, {}, dict.fromkeys(self.home_of, 1)
        self._start()
        for node in self.home_of:
            self._announce(node)
        self.run(40)

    def restart_controller(self):
        """Restart after the broker has replaced the presence of each silent node with its last will."""
        for node in self.home_of.keys() - self.stopped - set(filter(self._is_heard, self.home_of)):
            self._publish(node, "presence", build.last_will(node, session=self._session(node)))
        self.engine.incidents.save(self.now, final=True)
        self._start(self.engine.dump_state(self.now))

    def stop_agent(self, node):
        self.stopped.add(node)
        self._publish(node, "presence", replace(build.goodbye(node), session=self._session(node)))

    def start_agent(self, node):
        self.stopped.remove(node)
        self._runs[node] += 1
        self._announce(node)

    def run(self, seconds):
        """Return the notifications that are sent in the next `seconds`."""
        before = len(self.outbox.notifications)
        for _ in range(round(seconds / STEP_S)):
            self.now += STEP_S
            for node in filter(self._is_heard, self.home_of):
                self._report(node)
            self.engine.tick(self.now, NOON + self.now)
            if self.checks_internet and self.engine.liveness.contact.wants_internet_check:
                self.engine.fleet.line.on_test(LineTest(self.own_home not in self.offline, self.now, 1, None))
        return self.outbox.notifications[before:]

    @property
    def page(self):
        incidents = self.engine.incidents.tracker.briefs(self.now)
        return EngineSnapshot(self.engine, self.now, incidents=incidents).full_view()

    def _start(self, saved=b""):
        self.engine = Engine(self.config, KEY, f"s{self.seq}", self.outbox, self.now)
        if saved:
            assert not self.engine.incidents.restore(self.outbox.incident_state, self.now)
            assert not self.engine.restore(saved, self.now)
        self.engine.on_session(True, "", self.now)
        for topic, payload in (self._retained | self.outbox.retained).items():
            self.engine.on_message(topic, payload, self.now)
        self.engine.on_settled(self.now)

    def _session(self, node):
        return f"{node}-s{self._runs[node]}"

    def _announce(self, node):
        peers, site = sorted(self.home_of.keys() - {node}), self.home_of[node] * self.named
        changes = {"site": site, "etcd_member": node in self.etcd, "session": self._session(node)}
        self._publish(node, "presence", build.presence(node, *peers, **changes))

    def _publish(self, node, leaf, message):
        topic = topics.node("test", node, leaf)
        if leaf == "presence":
            self._retained[topic] = encode(message)
        self.engine.on_message(topic, encode(message), self.now)

    def _are_connected(self, a, b):
        return a == b or self.offline.isdisjoint((a, b))

    def _is_heard(self, node):
        return node not in self.off | self.stopped and self._are_connected(self.home_of[node], self.own_home)

    def _reaches(self, node, peer):
        return peer not in self.off and self._are_connected(self.home_of[node], self.home_of[peer])

    def _link(self, node, peer, path):
        pair = tuple(sorted((node, peer)))
        carries = self._reaches(node, peer) and ("--".join(pair), path) not in self.dead
        current = path == self.engine.failover.intent(self.engine.fleet, pair).path
        if carries and peer not in self.stopped:
            self._down_since.pop((node, peer, path), None)
            transport = "lan" if self.home_of[node] == self.home_of[peer] else "direct"
            return build.link(peer, path, transport=transport, current=current)
        since_s = self.now - self._down_since.setdefault((node, peer, path), self.now)
        return build.link(peer, path, "down", since_s=since_s, pinged_s=since_s if carries else None, current=current)

    def _report(self, node):
        links = tuple(self._link(node, peer, path) for peer in self.home_of if peer != node for path in build.PATHS)
        etcd = None
        if node in self.etcd:
            has_quorum = 2 * sum(self._reaches(node, member) for member in self.etcd) > len(self.etcd)
            failing = {} if has_quorum else {"read_s": None, "read_error": "timed out", "leader_id": ""}
            etcd = build.member(node, *(member for member in self.etcd if member != node), **failing)
        self.seq += 1
        self._publish(node, "report", build.report(node, self.seq, links=links, etcd=etcd, session=self._session(node)))
