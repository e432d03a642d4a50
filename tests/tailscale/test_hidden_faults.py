"""Follows the faults of a real tailscaled that vagus makes up for to their notifications and recoveries."""

from __future__ import annotations

from support.notified import alerts
from vagus_lab.fleet import CONTROLLER, node, until
from vagus_lab.harness.hosts import HERE
from vagus_lab.tailscale.small import SmallLab

NOTIFY = {"notify": {"channel": [{"name": "owner", "url": "json://127.0.0.1:8300/hook"}]}}
# For each node: the command, the fault's code, and the words of its notification.
FAULTS = {
    "a1": ("ip route flush table 52", "broken-tailscale", "routing is broken on a1"),
    # tailscaled undoes a plain overwrite of resolv.conf by itself.
    "b1": (
        "[ /etc -ef /run/own-etc ]; mount -o bind,ro /etc/resolv.pre-tailscale-backup.conf /etc/resolv.conf",
        "magicdns-failure",
        "MagicDNS does not work on b1",
    ),
}


def test_lost_routes_and_names_are_reported_until_tailscaled_restarts() -> None:
    with SmallLab(*FAULTS, controller={**CONTROLLER, **NOTIFY}) as lab:
        inbox = lab.dir / "inbox"
        inbox.touch()
        lab["vps"].python(HERE / "webhook.py", 8300, inbox, name="webhook")
        lab.install()

        def faults() -> set[tuple[str, str]]:
            codes = {code for _, code, _ in FAULTS.values()}
            return {
                (name, each["code"])
                for name in lab.hosts
                for each in node(lab, name)["health"]
                if each["code"] in codes
            }

        for name, (command, _, _) in FAULTS.items():
            lab[name].run(["sh", "-ec", command])
        assert "broken-tailscale" in lab.findings(lab["a1"])
        for _, _, words in FAULTS.values():
            until(lambda words=words: words in " ".join(alerts(inbox.read_text())), inbox.read_text, 480, every_s=2)
        assert faults() == {(name, code) for name, (_, code, _) in FAULTS.items()}

        lab["b1"].run(["umount", "/etc/resolv.conf"])
        for name in FAULTS:
            lab[name].processes["tailscaled"].stop()
            lab.start_tailscaled(lab[name])
        until(lambda: not faults(), faults, 480, every_s=5)
