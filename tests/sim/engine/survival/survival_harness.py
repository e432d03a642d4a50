"""Test helper: a real controller core that receives scripted reports from five k3s nodes, the "reference fleet"."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from sim.engine.engine_harness import KEY, MemoryOutbox
from vagus_controller.config import FailoverConfig
from vagus_controller.core.engine import Engine
from vagus_controller.core.survival.forecast import Forecast
from vagus_controller.core.survival.reboot_gate import RebootGate
from vagus_controller.models.survival import KubernetesView, RebootView, ScenarioView, SurvivalView
from vagus_controller.views.kubernetes import kubernetes_view
from vagus_lab.offline import messages as build
from vagus_protocol import topics
from vagus_protocol.codec import encode
from vagus_protocol.messages import Kubernetes, KubernetesNode, PathOffer, PodLink, PodNetwork, Tailscale
from vagus_protocol.path_names import name_overlay

SITES = {"vps": "cloud", "a1": "a", "a2": "a", "b1": "b", "c1": "c"}
RELAYED = ("a1--c1", "a2--c1", "b1--c1")


class SurvivalHarness:
    """The reference fleet, with c1 behind carrier-grade NAT. Set the attributes, then call `run`."""

    def __init__(self, sites: dict[str, str] = SITES, **failover: Any) -> None:
        self.sites = sites
        self.members = ("a1", "b1", "c1")
        self.silent: set[str] = set()
        # Maps a (pair, path) to the link fields that both ends report differently from the default.
        self.links: dict[tuple[str, str], dict[str, Any]] = {
            (pair, "backup"): {"transport": "relayed", "relayed_by": "vps"} for pair in RELAYED
        }
        # Per node, the fields to override in its `Presence` message (`presences`) and in its reports (`reports`).
        self.presences: dict[str, dict[str, Any]] = {}
        self.reports: dict[str, dict[str, Any]] = {"vps": {"broker": "127.0.0.1:8883"}}
        # Maps (node, peer) to the state of the link between the pods of those two nodes. The default is "up".
        self.pod_states: dict[tuple[str, str], str] = {}
        self.pod_risks: dict[str, tuple[str, ...]] = {}
        self.other_subnets: dict[str, tuple[str, ...]] = {}
        # The Kubernetes node objects, as the agent on node a1 reads them from the API server.
        self.nodes = {name: self.node(name) for name in sites}
        self.error = ""
        self.now, self._seq = 1000.0, 0
        self.outbox = MemoryOutbox()
        self.engine = Engine(build.config(failover=FailoverConfig(**failover)), KEY, "s1", self.outbox, self.now)
        self.engine.on_session(True, "", self.now)

    def address(self, name: str) -> str:
        return f"100.64.0.{list(self.sites).index(name) + 1}"

    def subnet(self, name: str) -> str:
        return f"10.42.{list(self.sites).index(name)}.0/24"

    def node(self, name: str, /, **changes: Any) -> KubernetesNode:
        server = name in self.members
        fields = {"name": name, "ready": True, "addresses": (self.address(name),), "pod_networks": (self.subnet(name),)}
        return KubernetesNode(**(fields | {"control_plane": server, "etcd": server} | changes))

    def cut(self, path: str, *pairs: str) -> None:
        """Report `path` as down for the given pairs, or for all pairs by default."""
        for pair in pairs or [f"{a}--{b}" for a in self.sites for b in self.sites if a < b]:
            self.links[pair, path] = {"state": "down"}

    def power_off(self, name: str) -> None:
        self.silent.add(name)
        for path in build.PATHS:
            self.cut(path, *("--".join(sorted((name, peer))) for peer in self.sites if peer != name))

    def run(self, seconds: int = 12) -> SurvivalHarness:
        for _ in range(seconds // 2):
            self.now += 2.0
            for name in self.sites.keys() - self.silent:
                self._report(name)
            self.engine.on_settled(self.now)
            self.engine.tick(self.now)
        name_overlay(tailscale=self.engine.fleet.overlay_is_tailscale())
        return self

    def _report(self, name: str) -> None:
        peers = [peer for peer in self.sites if peer != name]
        offers = (PathOffer(name="overlay"), PathOffer(name="backup", relay=name.startswith("vps")))
        presence = {"site": self.sites[name], "paths": offers, "addresses": (self.address(name),)}
        self._deliver(name, "presence", build.presence(name, *peers, **(presence | self.presences.get(name, {}))))
        pods = tuple(
            PodLink(peer=peer, subnet=self.subnet(peer), state=self.pod_states.get((name, peer), "up"))
            for peer in peers
        )
        risks = self.pod_risks.get(name, ())
        network = PodNetwork(network="10.42.0.0/16", subnet=self.subnet(name), backend="vxlan", risks=risks)
        kubernetes = Kubernetes(error=self.error) if self.error else Kubernetes(nodes=tuple(self.nodes.values()))
        report = {
            "links": tuple(
                build.link(peer, path, **self.links.get(("--".join(sorted((name, peer))), path), {}))
                for peer in peers
                for path in build.PATHS
            ),
            "etcd": build.member(name, *(set(self.members) - {name})) if name in self.members else None,
            "tailscale": Tailscale(backend_state="Running"),
            "broker": "10.88.0.1:8883",
            "pods": (replace(network, links=pods, other_subnets=self.other_subnets.get(name, ())),),
            "kubernetes": kubernetes if name == "a1" and (self.nodes or self.error) else None,
        }
        self._seq += 1
        self._deliver(name, "report", build.report(name, self._seq, **(report | self.reports.get(name, {}))))

    def _deliver(self, name: str, leaf: Any, message: Any) -> None:
        self.engine.on_message(topics.node("test", name, leaf), encode(message), self.now)

    def survival(self, broker: str = "127.0.0.1:8883") -> SurvivalView:
        return Forecast(self.engine, self.now, broker).view()

    def may_reboot(self, node: str) -> RebootView:
        """Ask as the API does, which waits for new reports."""
        gate = RebootGate(self.engine, node, self.now, "127.0.0.1:8883")
        answer = gate.answer(self.now)
        for _ in range(12):
            if gate.is_waiting:
                answer = gate.answer(self.run(2).now)
        return answer

    def scenario(self, name: str) -> ScenarioView:
        return next(scenario for scenario in self.survival().scenarios if scenario.name == name)

    def kubernetes(self) -> KubernetesView:
        return kubernetes_view(self.engine)


def troubled_fleet() -> SurvivalHarness:
    """Return a fleet with problems in most sections of the survival view and the Kubernetes view."""
    harness = SurvivalHarness()
    harness.cut("backup", "a2--b1")
    harness.pod_risks["c1"] = ("vxlan-bound",)
    harness.pod_states["b1", "a1"] = "down"
    harness.nodes["nas"] = KubernetesNode(name="nas", ready=True, addresses=("100.64.0.9",))
    return harness.run()
