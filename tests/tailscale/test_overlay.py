"""vagus over Tailscale itself. The tests are one story and run in their order."""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import pytest

import wording
from lab.fleet_helpers import CONTROLLER, THREE, Since, pairs, until, verdict
from lab.harness.services import command, to_toml
from tailscale.fleet import TailscaleLab, proven

# It looks for better ways every half minute or so.
PATIENCE_S = 180.0
BACKUP = "10.60."
# The agent asks what is in the way at most every half minute, probes a quiet link every 18 s and asks Tailscale
# every 10 s.
NAMED_WITHIN_S = 90.0


@pytest.fixture(scope="module")
def lab() -> Iterator[TailscaleLab]:
    with TailscaleLab(THREE, controller=CONTROLLER) as lab:
        lab.start_broker()
        lab.start_agents()
        lab.start_controller()
        yield lab


def rides(lab: TailscaleLab) -> bool:
    return any(way.startswith((BACKUP, "[fd60:")) for way in lab.ways().values())


def doctor(lab: TailscaleLab, name: str, settings: str = "agent.toml") -> str:
    file = str(lab[name].directory / settings)
    done = lab[name].run([*command("vagus-agent"), "doctor", "--config", file], check=False)
    return done.stdout + done.stderr


def test_both_networks_are_proven(lab: TailscaleLab) -> None:
    until(lambda: proven(lab), lambda: str(lab.ways()), PATIENCE_S)
    until(
        lambda: all(way.startswith("198.51.100.") for way in lab.ways().values()), lambda: str(lab.ways()), PATIENCE_S
    )


def test_tailscale_uses_the_backup_unless_it_is_kept_out(lab: TailscaleLab) -> None:
    """Without the rule it moves there within a minute; the doctor's commands bring it back."""
    for host in lab.hosts.values():
        host.run(["sh", "-ec", "ip rule del priority 5190; ip -6 rule del priority 5190"])
    until(lambda: rides(lab), lambda: str(lab.ways()), PATIENCE_S)
    until(lambda: any(verdict(lab, *one, "overlay")["state"] == "riding-backup" for one in pairs(lab)), "it is shown")
    for host in lab.hosts.values():
        said = doctor(lab, host.name)
        remedies = re.findall(r"ip (?:-6 )?rule add [^()]+? prohibit", said)
        assert len(remedies) == 2, said
        host.run(["sh", "-ec", "\n".join(remedies)])
    until(lambda: not rides(lab) and proven(lab), lambda: str(lab.ways()), PATIENCE_S)


def named(lab: TailscaleLab, words: str) -> None:
    """Both pairs of pi1 say why they are dead, and so does its doctor."""

    def reasons() -> list[str]:
        return [verdict(lab, *pair, "overlay")["reason"] for pair in pairs(lab) if "pi1" in pair]

    until(lambda: all(words in reason for reason in reasons()), lambda: str(reasons()), NAMED_WITHIN_S)
    assert words in doctor(lab, "pi1")


@pytest.mark.parametrize(
    ("off", "words", "on"),
    [
        ("down", "Tailscale was stopped (tailscale down)", "up"),
        ("set --accept-routes=false", "Tailscale ignores the routes to other nodes", "set --accept-routes"),
    ],
)
def test_why_tailscale_does_not_carry_a_node_is_named(lab: TailscaleLab, off: str, words: str, on: str) -> None:
    until(lambda: proven(lab), lambda: str(lab.ways()), PATIENCE_S)
    since = Since(lab)
    lab.tailscale(lab["pi1"], *off.split())
    named(lab, words)
    assert not since.events("drift")
    lab.tailscale(lab["pi1"], *on.split())


def test_a_relay_is_named(lab: TailscaleLab) -> None:
    until(lambda: proven(lab), lambda: str(lab.ways()), PATIENCE_S)
    lab.cut("overlay", "pi1", "pi2")
    until(lambda: verdict(lab, "pi1", "pi2", "overlay")["state"] == "relayed", lambda: str(lab.ways()), PATIENCE_S)
    lab.mend()


def test_an_exit_node_that_takes_the_backup_s_network_is_named(lab: TailscaleLab) -> None:
    until(lambda: proven(lab), lambda: str(lab.ways()), PATIENCE_S)
    vps, pi1 = lab["vps"], lab["pi1"]
    vps.run(["sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1"])
    lab.tailscale(vps, "set", "--advertise-exit-node")
    until(lambda: not lab.tailscale(pi1, "set", "--exit-node=vps", check=False).returncode, "it is offered")
    words = "vps's address on wg0, goes through tailscale0"

    def told() -> str:
        return str([path["verdict"]["reason"] for pair in lab.api("/api/v1/fleet")["pairs"] for path in pair["paths"]])

    until(lambda: words in told(), told, NAMED_WITHIN_S)
    assert words in doctor(lab, "pi1")
    lab.tailscale(pi1, "set", "--exit-node-allow-lan-access")
    until(lambda: words not in told(), told, NAMED_WITHIN_S)
    until(lambda: wording.FIT in doctor(lab, "pi1"), lambda: doctor(lab, "pi1"))
    lab.tailscale(pi1, "set", "--exit-node=")


def test_what_tailscale_s_firewall_drops_is_named(lab: TailscaleLab) -> None:
    """Of peers on their 100.x addresses."""
    pi1 = lab["pi1"]
    settings = lab.agent_settings(pi1)
    for peer in settings["peers"]:
        peer["addresses"] = list(lab[peer["name"]].tunnel_addresses("overlay"))
    (pi1.directory / "old.toml").write_text(to_toml(settings))
    assert f"{wording.CGNAT_DROPPED} 100.64.0." in doctor(lab, "pi1", "old.toml")
    lab.tailscale(pi1, "set", "--netfilter-mode=nodivert")
    until(lambda: f"{wording.CGNAT_PASSES} 100.64.0.0/10" in doctor(lab, "pi1", "old.toml"), "nothing drops them")
    lab.tailscale(pi1, "set", "--netfilter-mode=on")


def test_a_route_that_is_not_approved_is_named(lab: TailscaleLab) -> None:
    until(lambda: proven(lab), lambda: str(lab.ways()), PATIENCE_S)
    (lab.dir / "pi1.unapproved").touch()
    named(lab, "advertised, but not approved")
    (lab.dir / "pi1.unapproved").unlink()


@pytest.mark.parametrize(
    ("date", "words"),
    [
        (datetime.now(UTC) + timedelta(days=3, hours=1), "Tailscale's key expires in 3 days"),
        # The control server's clock stands in 2020.
        (datetime(2019, 1, 1, tzinfo=UTC), "Tailscale's key has expired"),
    ],
)
def test_a_key_that_expires_is_named(lab: TailscaleLab, date: datetime, words: str) -> None:
    until(lambda: proven(lab), lambda: str(lab.ways()), PATIENCE_S)
    (lab.dir / "pi1.expiry").write_text(f"{date:%Y-%m-%dT%H:%M:%SZ}")
    until(lambda: words in doctor(lab, "pi1"), lambda: doctor(lab, "pi1"))
    (lab.dir / "pi1.expiry").unlink()
