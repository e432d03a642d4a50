"""Counts the words of notifications. A real controller core runs through a list of faults in virtual time.

The fleet has three nodes with etcd, and one channel with the default settings, except that reminders come early.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

import table
from vagus_controller.config import Channel, HttpConfig, NotifyConfig
from vagus_controller.core.engine import Engine
from vagus_controller.core.notifications.notification import Notification
from vagus_controller.models.records import LedgerEntry
from vagus_lab.offline import messages as build
from vagus_lab.offline.notifications import NOON
from vagus_protocol import topics
from vagus_protocol.codec import encode
from vagus_protocol.messages import (
    ActiveServices,
    Disk,
    Link,
    Observed,
    ObservedState,
    Throttling,
    Units,
    Verification,
)
from vagus_protocol.signing import node_key, open_sealed

NODES = ("austin", "berlin", "tokyo")
_KEY = b"k" * 32
_STEP_S = 2.0
# Each fault lasts long enough for one reminder.
_REPEAT_S, _FAULT_S = 300.0, 460.0
_STAGE_S, _AFTERMATH_S = 200.0, 400.0


class _Outbox:
    """Keeps the notifications and the controller's messages to the nodes, and discards all other output."""

    def __init__(self) -> None:
        self.retained: dict[str, bytes] = {}
        self.notifications: list[Notification] = []
        self.saved = b""
        self._decisions = 0

    def publish(self, topic: str, payload: bytes) -> None:
        self.retained[topic] = payload

    def decision(self, who: str, action: str, subject: str, reason: str, **details: Any) -> LedgerEntry:
        self._decisions += 1
        return LedgerEntry(
            id=self._decisions, at=0.0, who=who, action=action, subject=subject, reason=reason, **details
        )

    def save_incidents(self, state: bytes) -> None:
        self.saved = state

    def new_incident_id(self, above: int) -> int:
        return above + 1

    def notify(self, notifications: Sequence[Notification]) -> list[Notification]:
        self.notifications += notifications
        return []

    def __getattr__(self, _name: str) -> Callable[..., list[Any]]:
        return lambda *_arguments, **_options: []


class ScriptedFleet:
    """`links` and `reports` hold the fields that differ from a healthy fleet's. Nodes in `off` have no power."""

    def __init__(self) -> None:
        self._config = build.config(
            notify=NotifyConfig(channel=(Channel(name="owner", repeat_s=_REPEAT_S),)),
            http=HttpConfig(url="http://100.64.0.1:8118"),
        )
        self.now, self.seq = 1000.0, 0
        self.outbox: Any = _Outbox()
        self.repair()
        self.start_controller()

    def start_controller(self) -> None:
        """Start the controller. A second call is a restart after a crash."""
        self.engine = Engine(self._config, _KEY, f"s{self.seq}", self.outbox, self.now)
        if self.outbox.saved:
            self.engine.incidents.restore(self.outbox.saved, self.now)
        self.engine.on_session(True, "", self.now)
        for node in NODES:
            self._send(node, "presence", build.presence(node, *_peers(node)))
        self.engine.on_settled(self.now)
        self.run(20)

    def repair(self) -> None:
        self.links: dict[tuple[frozenset[str], str], dict[str, Any]] = {}
        self.reports: dict[str, dict[str, Any]] = {node: {} for node in NODES}
        self.diagnoses: dict[tuple[str, str, str], dict[str, Any]] = {}
        self.off: set[str] = set()

    def set_links(self, path: str, node: str, peer: str = "", state: str = "down", **fields: Any) -> None:
        for other in [peer] if peer else _peers(node):
            self.links[frozenset((node, other)), path] = {"state": state, **fields}

    def set_etcd(self, nodes: Iterable[str] = NODES, **fields: Any) -> None:
        for node in nodes:
            self.reports[node]["etcd"] = build.member(node, *_peers(node), **fields)

    def set_system(self, node: str, **fields: Any) -> None:
        self.reports[node]["system"] = build.system(**fields)

    def fail_units(self, node: str, *units: str) -> None:
        self.reports[node]["units"] = Units(failed=units, revision=1, active=ActiveServices())

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds / _STEP_S)):
            self.now += _STEP_S
            self.seq += 1
            running = [node for node in NODES if node not in self.off]
            for node in running:
                fields = {
                    "links": tuple(self._link(node, peer, path) for peer in _peers(node) for path in build.PATHS),
                    "etcd": build.member(node, *_peers(node)),
                    "system": build.system(throttling=Throttling()),
                    "units": Units(revision=1, active=ActiveServices()),
                }
                self._send(node, "report", build.report(node, self.seq, **fields | self.reports[node]))
            self.engine.tick(self.now, NOON + self.now)
            for node in running:
                self._follow_assignments(node)

    def _link(self, node: str, peer: str, path: str) -> Link:
        fields = {"state": "down"} if peer in self.off else self.links.get((frozenset((node, peer)), path), {})
        return build.link(peer, path, **fields | self.diagnoses.get((node, peer, path), {}))

    def _follow_assignments(self, node: str) -> None:
        if (payload := self.outbox.retained.get(topics.node("test", node, "desired"))) is None:
            return
        desired: Any = open_sealed(payload, node_key(_KEY, node), "test", node)
        version, assigned = {"epoch": desired.epoch, "generation": desired.generation}, desired.assignments.items()
        observed = Observed(
            v=1,
            node=node,
            session=f"{node}-s1",
            state=ObservedState.APPLIED,
            paths={peer: each.path for peer, each in assigned},
            verifications={
                peer: Verification(path=each.path, state="verified", **version) for peer, each in assigned if each.trial
            },
            **version,
        )
        self._send(node, "observed", observed)

    def _send(self, node: str, leaf: Any, message: Any) -> None:
        self.engine.on_message(topics.node("test", node, leaf), encode(message), self.now)


def _peers(node: str) -> list[str]:
    return [peer for peer in NODES if peer != node]


def _lose_quorum(fleet: ScriptedFleet) -> None:
    fleet.set_etcd(read_s=None, read_error="timed out", leader_id="")


def _find_firewall(fleet: ScriptedFleet) -> None:
    obstacle = "ufw drops the backup's packets; run `sudo ufw allow 51820/udp`"
    fleet.diagnoses["tokyo", "berlin", "backup"] = {"obstacles": ("firewall",), "obstacle": obstacle}


def _drop_out_repeatedly(fleet: ScriptedFleet) -> None:
    for _ in range(3):
        fleet.off.add("tokyo")
        fleet.run(40)
        fleet.repair()
        fleet.run(100)


# The area of each fault, and its stages.
FAULTS: list[tuple[str, *tuple[Callable[[ScriptedFleet], object], ...]]] = [
    ("link", lambda fleet: fleet.set_links("overlay", "tokyo")),
    ("link", lambda fleet: fleet.set_links("backup", "tokyo", "berlin")),
    ("link", lambda fleet: fleet.set_links("overlay", "tokyo", "berlin", "degraded", loss_10s=0.2, loss_60s=0.2)),
    (
        "link",
        lambda fleet: fleet.set_links("overlay", "tokyo"),
        lambda fleet: fleet.links.popitem(),
    ),
    (
        "link",
        lambda fleet: fleet.set_links("backup", "tokyo", "berlin"),
        _find_firewall,
        lambda fleet: fleet.set_links("overlay", "tokyo", "berlin"),
    ),
    ("link", lambda fleet: fleet.set_links("backup", "austin"), ScriptedFleet.start_controller),
    ("node", lambda fleet: fleet.off.add("tokyo")),
    ("node", lambda fleet: fleet.off.add("tokyo"), ScriptedFleet.repair, lambda fleet: fleet.off.add("tokyo")),
    ("node", lambda fleet: fleet.off.add("tokyo"), lambda fleet: (fleet.off.add("berlin"), _lose_quorum(fleet))),
    ("node", _drop_out_repeatedly),
    ("etcd", _lose_quorum),
    ("etcd", lambda fleet: fleet.set_etcd(alarms=("NOSPACE on tokyo",))),
    (
        "etcd",
        lambda fleet: fleet.set_etcd(["tokyo"], answering=False, absence="gone", read_s=None, read_error="timed out"),
    ),
    ("load", lambda fleet: fleet.set_system("berlin", runnable=40)),
    ("machine", lambda fleet: fleet.set_system("berlin", throttling=Throttling(undervoltage=True))),
    (
        "machine",
        lambda fleet: fleet.set_system("berlin", disks=(Disk(mount="/", used=0.95, free_bytes=10**9),)),
        lambda fleet: fleet.set_system("berlin", disks=(Disk(mount="/", used=1.0, free_bytes=0),)),
    ),
    (
        "machine",
        lambda fleet: fleet.fail_units("berlin", "jellyfin.service"),
        lambda fleet: fleet.fail_units("berlin", "jellyfin.service", "restic.service"),
    ),
]


def measure(*, show: bool) -> dict[str, Any]:
    """Print and return the number of words in title and text. If `show` is true, also print every notification."""
    by_area: dict[str, list[int]] = {}
    by_kind: dict[str, list[int]] = {}
    for area, *stages in FAULTS:
        fleet = ScriptedFleet()
        for stage in stages:
            stage(fleet)
            fleet.run(_FAULT_S if stage is stages[-1] else _STAGE_S)
        fleet.repair()
        fleet.run(_AFTERMATH_S)
        for sent in fleet.outbox.notifications:
            words = len(f"{sent.title} {sent.text}".split())
            by_area.setdefault(area, []).append(words)
            by_kind.setdefault(sent.what, []).append(words)
            if show:
                print(f"\n{sent.title}\n{sent.text}")
    alerts = [words for kind, counts in by_kind.items() if kind != "over" for words in counts]
    groups = {"all": alerts + by_kind["over"], "without recoveries": alerts, **by_area, **by_kind}
    figures = {name: table.spread(counts) for name, counts in groups.items()}
    rows = [[name, *(f"{each[key]:g}" for key in ("count", "median", "max"))] for name, each in figures.items()]
    table.show("Words per notification", ["", "notifications", "median", "longest"], rows)
    return figures
