"""Three nodes that join a real controller, report to it through its broker, and follow its assignments."""

from __future__ import annotations

import hashlib
import itertools
import re
import ssl
import threading
import time
from typing import Any, Final

import httpx2
from msgspec.structs import replace

from contract.controller_process import ControllerProcess
from vagus_lab.mosquitto import MqttRecorder
from vagus_lab.offline import messages as build
from vagus_lab.polling import DEFAULT_TIMEOUT_S
from vagus_protocol import __version__, topics, upgrades
from vagus_protocol import messages as m
from vagus_protocol.checks import revision
from vagus_protocol.codec import encode
from vagus_protocol.signing import node_key, open_sealed, seal_card

SITES: Final = {"a": "home", "b": "home", "c": "Zürich"}
_FLEET: Final = "lab"
# Seconds between reports. Real agents report less often, which would only make the test slower.
_REPORT_S: Final = 0.5


class ScriptedNodes:
    """Use it as a context manager.

    `dead` holds the pairs whose overlay is down, and `failing` the names of the checks that fail. `system` and
    `report` add fields to each node's reports.
    """

    def __init__(self, controller: ControllerProcess, mqtt: MqttRecorder, join_url: str) -> None:
        self.dead: set[str] = set()
        self.failing: set[str] = set()
        self.system: dict[str, dict[str, Any]] = {node: {} for node in SITES}
        self.report: dict[str, dict[str, Any]] = {node: {} for node in SITES}
        self._trials: dict[str, tuple[m.Service, ...]] = dict.fromkeys(SITES, ())
        self._results: dict[str, tuple[m.Service, ...]] = dict.fromkeys(SITES, ())
        self._folder, self._mqtt, self._join_url = controller.folder, mqtt, join_url
        fleet_key = bytes.fromhex((controller.folder / "fleet.key").read_text())
        self._keys = {node: node_key(fleet_key, node) for node in SITES}
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> ScriptedNodes:
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        if self._thread.is_alive():
            self._thread.join()

    def claim(self, node: str, line: str) -> None:
        """Use a join line, as the installer does."""
        secret = re.findall(r"https://\S+/(\S+)", line)[0]
        claimant, address = hashlib.sha256(node.encode()).hexdigest(), f"100.64.0.{[*SITES].index(node) + 1}"
        self._post(f"{secret}/claim", json={"claimant": claimant, "tailscale_addresses": [address]})

    def allow_upgrades(self, node: str) -> None:
        status = upgrades.Status(nonce="1", state=upgrades.State(active=__version__))
        self._post(f"{upgrades.PATH}/{node}", content=upgrades.seal(status, self._keys[node]))

    def _post(self, path: str, **body: Any) -> None:
        tls = ssl.create_default_context(cafile=self._folder / "ca.pem")
        with httpx2.Client(verify=tls, timeout=DEFAULT_TIMEOUT_S) as client:
            response = client.post(f"{self._join_url}/{path}", **body)
        assert response.is_success, response.text

    def start(self, joined: list[dict[str, Any]]) -> None:
        """Connect the nodes. `joined` is their description in /api/v1/joining."""
        for entry in joined:
            node, addresses = entry["name"], tuple(entry["addresses"])
            member = m.Member(name=node, addresses=addresses, paths=dict.fromkeys(build.PATHS, ()))
            card = seal_card(m.Card(v=1, fleet=_FLEET, member=member), self._keys[node])
            peers = sorted(SITES.keys() - {node})
            presence = build.presence(
                node,
                *peers,
                site=SITES[node],
                addresses=addresses,
                card=card,
                accepts_checks=True,
                check_level=m.CHECK_LEVEL,
            )
            self._mqtt.publish(topics.node(_FLEET, node, "presence"), encode(presence), retain=True)
        self._thread.start()

    def _run(self) -> None:
        numbers, due = itertools.count(1), 0.0
        while not self._stopping.is_set():
            for message in self._mqtt.drain(0.02):
                self._follow(message.topic, message.payload)
            if time.monotonic() >= due:
                due = time.monotonic() + _REPORT_S
                number = next(numbers)
                for node in SITES:
                    self._send_report(node, number)

    def _send_report(self, node: str, number: int) -> None:
        links = tuple(
            build.link(peer, path, "down" if path == "overlay" and _pair(node, peer) in self.dead else "up")
            for peer in sorted(SITES.keys() - {node})
            for path in build.PATHS
        )
        results = tuple(replace(each, ok=each.name not in self.failing) for each in self._results[node])
        report = build.report(
            node,
            number,
            links=links,
            system=build.system(**self.system[node]),
            check_trials=self._trials[node],
            **{"services": results} | self.report[node],
        )
        self._mqtt.send(topics.node(_FLEET, node, "report"), encode(report))

    def _follow(self, topic: str, payload: bytes) -> None:
        node = topic.split("/")[-2]
        desired = open_sealed(payload, self._keys[node], _FLEET, node) if node in SITES else None
        if not isinstance(desired, m.Desired):
            return
        trials = (m.Service(name=trial.check.name, order=trial.id, ok=True) for trial in desired.check_trials)
        self._trials[node] = tuple(trials)
        if desired.checks is not None:
            results = (m.Service(name=order.name, order=revision(order), ok=True) for order in desired.checks)
            self._results[node] = tuple(results)
        term = {"epoch": desired.epoch, "generation": desired.generation}
        observed = build.observed(
            node,
            paths={peer: assignment.path for peer, assignment in desired.assignments.items()},
            verifications={
                peer: m.Verification(path=assignment.path, state="verified", **term)
                for peer, assignment in desired.assignments.items()
                if assignment.trial
            },
            **term,
        )
        self._mqtt.publish(topics.node(_FLEET, node, "observed"), encode(observed), retain=True)


def _pair(*nodes: str) -> str:
    return "--".join(sorted(nodes))
