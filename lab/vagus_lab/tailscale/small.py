"""A fleet that is small enough to run large programs, such as Docker or a kubelet, beside Tailscale and vagus."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from typing import Any

from vagus_lab.fleet import CONTROLLER, until, until_healthy
from vagus_lab.harness.hosts import LabHost
from vagus_lab.tailscale.cluster import ClusterLab


class SmallLab(ClusterLab):
    """The VPS and the named Pis of the reference fleet, without etcd. They keep their Tailscale addresses."""

    def __init__(self, *pis: str, kinds: Iterable[str] = (), controller: Mapping[str, Any] = CONTROLLER) -> None:
        super().__init__(kinds, etcd=False, distances=False, controller=controller)
        self._specs = tuple(spec for spec in self._specs if spec.name in ("vps", *pis))
        self._homes = {spec.site: self._homes[spec.site] for spec in self._specs[1:]}

    def _network(self, host: LabHost) -> str:
        """Return the network script, which leaves the filtering of forwarded packets to the program under test."""
        return f"{super()._network(host)}\nnft delete chain inet firewall forward"

    def install(self) -> None:
        self.start_broker()
        self.start_controller()
        self.start_agents()
        until_healthy(self)

    def findings(self, host: LabHost) -> dict[str, Any]:
        """Run the doctor on the host, and return its findings by code."""
        findings = json.loads(self.vagus_agent(host, "doctor", "--json"))["findings"]
        return {finding["code"]: finding for finding in findings if finding.get("code")}

    def until_finding(self, host: LabHost, code: str) -> Any:
        return until(lambda: self.findings(host).get(code), lambda: f"{code} in {self.findings(host)}", every_s=3.0)

    def until_no_finding(self, host: LabHost, code: str) -> None:
        until(lambda: code not in self.findings(host), lambda: f"no {code} in {self.findings(host)}", every_s=3.0)

    def until_forecast(self, answer: str) -> None:
        """Wait until the controller gives this answer to whether the fleet would survive a Tailscale outage."""

        def forecasts() -> list[Any]:
            return [entry for entry in self.api("/api/v1/survival")["scenarios"] if entry["name"] == "overlay"]

        until(lambda: [entry["answer"] for entry in forecasts()] == [answer], forecasts, every_s=1.0)
