"""Tests that a deleted machine stays out of the backup, with real agents and tunnels."""

from __future__ import annotations

import json
import sys

from vagus_lab.fleet import SHARED_KERNEL, assert_holds, until
from vagus_lab.harness import HostSpec
from vagus_lab.harness.homes import HomesLab
from vagus_lab.harness.hosts import LabHost
from vagus_lab.harness.routers import RouterSpec
from vagus_lab.tailscale import flows

HOSTS = (HostSpec("vps", "cloud", {"broker", "controller"}), HostSpec("pi1", "a"), HostSpec("pi2", "b"))
CONNECT = "import socket, sys; socket.create_connection((sys.argv[1], int(sys.argv[2])), 2)"


class EditedTailnet(HomesLab):
    """A fleet whose stand-ins for tailscaled report what the test has set in `edits`."""

    def __init__(self) -> None:
        controller = SHARED_KERNEL | {"name": "vps-controller"}
        super().__init__(HOSTS, {"a": RouterSpec(), "b": RouterSpec()}, controller=controller)
        # The name under which the others list pi1's address, or "" if they do not. Devices are named "n" + that name.
        self.listed_as, self.pi1_reports, self.logged_out = "pi1", "npi1", set[str]()

    def _write_localapi(self, host: LabHost) -> None:
        file = self._localapi_file(host)
        peers = [
            {
                "name": self.listed_as if peer.name == "pi1" else peer.name,
                "ips": [peer.overlay],
                "routes": [f"{peer.service}/32"],
                "key": peer.key["overlay"].public_hex,
                "path": "relay",
                "endpoint": "",
            }
            for peer in self.others(host)
            if peer.name != "pi1" or self.listed_as
        ]
        own = {"HostName": host.name, "TailscaleIPs": [host.overlay], "AllowedIPs": [f"{host.service}/32"]}
        state = {
            "backend": "NeedsLogin" if host.name in self.logged_out else "Running",
            "self": own | {"ID": self.pi1_reports if host.name == "pi1" else f"n{host.name}"},
            "prefs": {"RouteAll": True, "AdvertiseRoutes": [f"{host.service}/32"]},
            "peers": peers,
        }
        file.with_suffix(".new").write_text(json.dumps(state))
        file.with_suffix(".new").rename(file)

    def show(self, listed_as: str, pi1_reports: str, *logged_out: str) -> None:
        self.listed_as, self.pi1_reports, self.logged_out = listed_as, pi1_reports, set(logged_out)
        self._write_localapis()

    def admitting_pi1(self) -> list[str]:
        connect = [sys.executable, "-I", "-S", "-c", CONNECT]
        return [
            name
            for name in ("vps", "pi2")
            if not self["pi1"].run([*connect, self[name].backup, str(flows.PORT)], check=False).returncode
        ]

    def has_saved(self, name: str, file: str, text: bytes) -> bool:
        saved = self[name].directory / "agent-state" / file
        return saved.exists() and text in saved.read_bytes()


def test_deleted_machine_stays_out_everywhere_until_it_logs_in_again() -> None:
    with EditedTailnet() as lab:
        for name in ("vps", "pi2"):
            lab[name].python(flows.__file__, "serve", name="serve")
        lab.start_broker()
        lab.start_controller()
        lab.start_agents()
        until(lambda: lab.admitting_pi1() == ["vps", "pi2"], "the backup works")
        until(lambda: all(lab.has_saved(name, "lockouts.json", b"npi1") for name in ("vps", "pi2")), "pi1 is known")

        # pi2 is off during the deletion, and returns without Tailscale.
        lab["pi2"].processes["agent"].stop()
        lab.cut("overlay", "pi1")
        lab.cut("overlay", "pi2")
        lab.show("", "npi1", "pi2")
        until(lambda: lab.admitting_pi1() == ["pi2"], "the VPS locks pi1 out")
        lab.start_agents("pi2")
        until(lambda: not lab.admitting_pi1(), "pi2 learns of the deletion from the VPS")

        # A successor without vagus gets the host name and the addresses, and pi1 claims to be that device.
        lab.restore("overlay", "pi2", "vps")
        lab.show("Pi1", "nPi1")
        until(lambda: all(lab.has_saved(name, "roster.json", b"nPi1") for name in ("vps", "pi2")), "the claim arrives")
        lab["vps"].processes["agent"].stop()
        lab.start_agents("vps")
        until(lambda: all(lab.has_saved(name, "claims.json", b"nPi1") for name in ("vps", "pi2")), "the list arrives")
        assert_holds(lambda: not lab.admitting_pi1(), 10, "pi1 stays locked out")

        # The new device is pi1 itself, so its agent answers over Tailscale.
        lab.restore("overlay")
        until(lambda: lab.admitting_pi1() == ["vps", "pi2"], "the lockout ends")
