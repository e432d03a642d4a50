"""Test helper: three nodes whose tailscaled can get stuck, and which answer orders to restart it."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from sim.engine.assessment.owner_harness import default_channel
from sim.engine.engine_harness import NODES, ControllerHarness
from vagus_controller.config import NotifyConfig
from vagus_controller.core.notifications.notification import Notification
from vagus_lab.offline import messages as build
from vagus_lab.offline.notifications import NOON
from vagus_protocol import topics
from vagus_protocol.messages import LinkState, Repair, RestartOutcome, RestartResult, Tailscale

RUNNING = Tailscale(backend_state="Running")
OFFLINE = Tailscale(backend_state="Running", offline=True)
HUNG = Tailscale(backend_state="", error="tailscaled.sock: tailscaled did not answer in 2 s")
# The agents' report interval. Ticks at this rate keep the tests fast.
STEP_S = 2.0


class RepairHarness(ControllerHarness):
    """The nodes allow restarts, and have no limit of their own, so that only the controller's rules apply.

    `answer_with` is each node's answer to an order, or None for silence. `cures` says whether a restart ends the fault.
    `orders` lists the node of each order that has arrived.
    """

    def __init__(self, nodes: tuple[str, ...] = NODES, paths: tuple[str, ...] = build.PATHS, **failover: Any) -> None:
        self.nodes, self.paths = nodes, paths
        self.channel = default_channel()
        self.tailscale = dict.fromkeys(nodes, RUNNING)
        self.repair: dict[str, Repair | None] = dict.fromkeys(nodes, Repair(allowed=True, attempts_left=2))
        self.presence: dict[str, dict[str, Any]] = {}
        # The nodes without traffic through Tailscale, and each (node, peer) whose Tailscale does not list the peer.
        self.cut_off: set[str] = set()
        self.unlisted: set[tuple[str, str]] = set()
        self.silent: set[str] = set()
        self.answer_with: RestartOutcome | None = RestartOutcome.RESTARTED
        self.cures = True
        self.orders: list[str] = []
        self._seen: set[str] = set()
        super().__init__(**failover)

    def start(self, saved: bytes = b"", session: str = "s1") -> None:
        self.config = replace(self.config, notify=NotifyConfig(channel=(self.channel,)))
        super().start(saved, session)

    def connect(self) -> None:
        self.trial_response = dict.fromkeys(self.nodes, "verified")
        self.engine.on_session(True, "", self.now)
        self.announce()
        for topic, payload in list(self.outbox.retained.items()):
            self.engine.on_message(topic, payload, self.now)
        self.report()
        self.engine.on_settled(self.now)

    def announce(self) -> None:
        for node in self.nodes:
            presence = build.presence(node, *self._peers(node), **self.presence.get(node, {}))
            peers = tuple(replace(peer, paths=self.paths) for peer in presence.peers)
            self.receive(node, "presence", replace(presence, peers=peers))

    def restart_controller(self) -> None:
        self.engine.incidents.save(self.now, final=True)
        self.start(self.engine.dump_state(self.now), f"s{self.seq}")
        assert not self.engine.incidents.restore(self.outbox.incident_state, self.now)

    def _peers(self, node: str) -> list[str]:
        return [peer for peer in self.nodes if peer != node]

    def links(self, node: str) -> tuple[Any, ...]:
        return tuple(self._link(node, peer, path) for peer in self._peers(node) for path in self.paths)

    def _link(self, node: str, peer: str, path: str) -> Any:
        is_cut = path == "overlay" and not self.cut_off.isdisjoint((node, peer))
        is_dead = is_cut or ("--".join(sorted((node, peer))), path) in self.dead
        link = build.link(peer, path, "down" if is_dead else "up", since_s=60.0)
        if path != "overlay" or (node, peer) not in self.unlisted:
            return link
        state = LinkState.UNKNOWN if (peer, node) in self.unlisted else LinkState.DOWN
        return replace(link, state=state, unlisted=True, proven_s=None)

    def more_fields(self, node: str) -> dict[str, Any]:
        return {}

    def report(self, *nodes: str) -> None:
        for node in nodes or self.nodes:
            self.seq += 1
            fields = {"links": self.links(node), "tailscale": self.tailscale[node], "repair": self.repair[node]}
            fields |= self.more_fields(node)
            if node not in self.silent:
                self.receive(node, "report", build.report(node, self.seq, event_seq=self.seq, **fields))

    def run(self, seconds: float, *, answering: bool = True) -> None:
        for _ in range(round(seconds / STEP_S)):
            self.now += STEP_S
            self.report()
            self.engine.tick(self.now, NOON + self.now)
            listening = [node for node in self.nodes if node not in self.silent and self._has_desired(node)]
            for node in listening:
                self.answer(node)
                self._carry_out(node)

    def _has_desired(self, node: str) -> bool:
        return topics.node("test", node, "desired") in self.outbox.retained

    def _carry_out(self, node: str) -> None:
        order = self.desired(node).restart_tailscaled
        if order is None or order.id in self._seen:
            return
        self._seen.add(order.id)
        self.orders.append(node)
        if self.answer_with is not None:
            self.finish(node, order.id, self.answer_with)

    def finish(self, node: str, order: str, outcome: RestartOutcome) -> None:
        self.set_repair(node, last=RestartResult(id=order, outcome=outcome))
        if outcome is RestartOutcome.RESTARTED and self.cures:
            self.recover(node)

    def set_repair(self, node: str, **fields: Any) -> None:
        if (repair := self.repair[node]) is not None:
            self.repair[node] = replace(repair, **fields)

    def hang(self, node: str) -> None:
        self.tailscale[node] = HUNG
        self.cut_off.add(node)
        self.set_repair(node, symptom="hung")

    def forget_peers(self, node: str) -> None:
        self.unlisted |= {(node, peer) for peer in self._peers(node)}
        self.cut_off.add(node)
        self.set_repair(node, symptom="no-peers")

    def recover(self, node: str) -> None:
        self.tailscale[node] = RUNNING
        self.cut_off.discard(node)
        self.unlisted = {each for each in self.unlisted if each[0] != node}
        self.set_repair(node, symptom="")

    @property
    def notifications(self) -> list[Notification]:
        return self.outbox.notifications

    @property
    def states(self) -> list[str]:
        """The state of each restart that the controller remembers, oldest first."""
        return [view.state for view in reversed(self.engine.restarts.views(self.now))]
