"""Tests vagus over real Tailscale. The tests depend on each other and run in order."""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import pytest

from support import wording
from vagus_lab.fleet import CONTROLLER, THREE_HOSTS, HistorySince, pairs, until, verdict
from vagus_lab.harness.services import command, to_toml
from vagus_lab.tailscale.fleet import TailscaleLab, proven

# Seconds to wait for Tailscale, which looks for better routes only about every half minute.
TAILSCALE_TIMEOUT_S = 180.0
BACKUP = "10.60."
# Seconds until the reason for a dead link must be reported. The agent diagnoses a link at most every half minute,
# probes an idle link every 18 s and polls Tailscale every 10 s.
REASON_TIMEOUT_S = 90.0


@pytest.fixture(scope="module")
def lab() -> Iterator[TailscaleLab]:
    with TailscaleLab(THREE_HOSTS, controller=CONTROLLER) as lab:
        lab.start_broker()
        lab.start_agents()
        lab.start_controller()
        yield lab


def rides_backup(lab: TailscaleLab) -> bool:
    return any(address.startswith((BACKUP, "[fd60:")) for address in lab.direct_addresses().values())


def doctor(lab: TailscaleLab, name: str, settings: str = "agent.toml") -> str:
    file = str(lab[name].directory / settings)
    result = lab[name].run([*command("vagus-agent"), "doctor", "--verbose", "--config", file], check=False)
    return " ".join((result.stdout + result.stderr).replace("\\\n", "").split())


def test_real_traffic_passes_over_both_tailscale_and_the_backup(lab: TailscaleLab) -> None:
    until(lambda: proven(lab), lambda: str(lab.direct_addresses()), TAILSCALE_TIMEOUT_S)
    until(
        lambda: all(address.startswith("198.51.100.") for address in lab.direct_addresses().values()),
        lambda: str(lab.direct_addresses()),
        TAILSCALE_TIMEOUT_S,
    )


def test_tailscale_sends_its_packets_through_the_backup_unless_a_routing_rule_forbids_it(lab: TailscaleLab) -> None:
    """vagus adds the routing rule with priority 5190 to keep Tailscale's own packets out of the backup tunnel.

    Without the rule, Tailscale starts to send through the backup within a minute. The commands that `vagus-agent
    doctor` suggests must stop that.
    """
    for host in lab.hosts.values():
        host.run(["sh", "-ec", "ip rule del priority 5190; ip -6 rule del priority 5190"])
    until(lambda: rides_backup(lab), lambda: str(lab.direct_addresses()), TAILSCALE_TIMEOUT_S)
    until(
        lambda: any(verdict(lab, *pair, "overlay")["state"] == "riding-backup" for pair in pairs(lab)),
        "a verdict shows that the overlay runs over the backup",
    )
    for host in lab.hosts.values():
        output = doctor(lab, host.name)
        remedies = re.findall(r"ip (?:-6 )?rule add [^`]+? prohibit", output)
        assert len(remedies) == 2, output
        host.run(["sh", "-ec", "\n".join(remedies)])
    until(lambda: not rides_backup(lab) and proven(lab), lambda: str(lab.direct_addresses()), TAILSCALE_TIMEOUT_S)


def assert_reason_reported(lab: TailscaleLab, text: str) -> None:
    """Wait until both the controller and `vagus-agent doctor` give `text` as the reason for pi1's overlay problem."""

    def reasons() -> list[str]:
        return [verdict(lab, *pair, "overlay")["reason"] for pair in pairs(lab) if "pi1" in pair]

    until(lambda: all(text in reason for reason in reasons()), lambda: str(reasons()), REASON_TIMEOUT_S)
    assert text in doctor(lab, "pi1")


@pytest.mark.parametrize(
    ("off", "text", "on"),
    [
        ("down", "Tailscale was stopped (tailscale down)", "up"),
        ("set --accept-routes=false", "Tailscale ignores the routes to other nodes", "set --accept-routes"),
    ],
)
def test_controller_and_doctor_explain_why_a_node_is_unreachable_over_tailscale(
    lab: TailscaleLab, off: str, text: str, on: str
) -> None:
    until(lambda: proven(lab), lambda: str(lab.direct_addresses()), TAILSCALE_TIMEOUT_S)
    since = HistorySince(lab)
    lab.tailscale(lab["pi1"], *off.split())
    assert_reason_reported(lab, text)
    assert f"To do: run `sudo tailscale {on}`" in doctor(lab, "pi1")
    assert not since.events("drift")
    lab.tailscale(lab["pi1"], *on.split())


def test_pair_that_uses_tailscales_derp_relay_is_reported_as_relayed(lab: TailscaleLab) -> None:
    until(lambda: proven(lab), lambda: str(lab.direct_addresses()), TAILSCALE_TIMEOUT_S)
    lab.cut("overlay", "pi1", "pi2")
    until(
        lambda: verdict(lab, "pi1", "pi2", "overlay")["state"] == "relayed",
        lambda: str(lab.direct_addresses()),
        TAILSCALE_TIMEOUT_S,
    )
    lab.restore()


def test_exit_node_that_captures_backup_traffic_is_reported(lab: TailscaleLab) -> None:
    until(lambda: proven(lab), lambda: str(lab.direct_addresses()), TAILSCALE_TIMEOUT_S)
    vps, pi1 = lab["vps"], lab["pi1"]
    vps.run(["sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1"])
    lab.tailscale(vps, "set", "--advertise-exit-node")
    until(
        lambda: not lab.tailscale(pi1, "set", "--exit-node=vps", check=False).returncode, "the exit node is available"
    )
    text = "vps's address on wg0, goes through tailscale0"

    def all_reasons() -> str:
        return str([path["verdict"]["reason"] for pair in lab.api("/api/v1/fleet")["pairs"] for path in pair["paths"]])

    until(lambda: text in all_reasons(), all_reasons, REASON_TIMEOUT_S)
    assert text in doctor(lab, "pi1")
    lab.tailscale(pi1, "set", "--exit-node-allow-lan-access")
    until(lambda: text not in all_reasons(), all_reasons, REASON_TIMEOUT_S)
    until(lambda: wording.FIT in doctor(lab, "pi1"), lambda: doctor(lab, "pi1"))
    lab.tailscale(pi1, "set", "--exit-node=")


def test_doctor_reports_that_tailscales_firewall_drops_packets_from_peers(lab: TailscaleLab) -> None:
    """Tailscale's firewall drops packets from 100.x addresses that arrive over the backup.

    This affects peers that use their Tailscale address as their service address.
    """
    pi1 = lab["pi1"]
    settings = lab.agent_settings(pi1)
    for peer in settings["peers"]:
        peer["addresses"] = list(lab[peer["name"]].tunnel_addresses("overlay"))
    (pi1.directory / "old.toml").write_text(to_toml(settings))
    assert f"{wording.CGNAT_DROPPED} 100.64.0." in doctor(lab, "pi1", "old.toml")
    lab.tailscale(pi1, "set", "--netfilter-mode=nodivert")
    until(
        lambda: f"{wording.CGNAT_PASSES} 100.64.0.0/10" in doctor(lab, "pi1", "old.toml"),
        "the doctor reports that the packets pass",
    )
    lab.tailscale(pi1, "set", "--netfilter-mode=on")


def test_unapproved_tailscale_route_is_reported(lab: TailscaleLab) -> None:
    until(lambda: proven(lab), lambda: str(lab.direct_addresses()), TAILSCALE_TIMEOUT_S)
    (lab.dir / "pi1.unapproved").touch()
    assert_reason_reported(lab, "advertised, but not approved")
    (lab.dir / "pi1.unapproved").unlink()


@pytest.mark.parametrize(
    ("date", "text"),
    [
        (datetime.now(UTC) + timedelta(days=3, hours=1), "Tailscale's key expires in 3 days"),
        # The test control server's clock is fixed in 2020, so an expired key needs an earlier date.
        (datetime(2019, 1, 1, tzinfo=UTC), "Tailscale's key has expired"),
    ],
)
def test_doctor_reports_expiring_or_expired_tailscale_key(lab: TailscaleLab, date: datetime, text: str) -> None:
    until(lambda: proven(lab), lambda: str(lab.direct_addresses()), TAILSCALE_TIMEOUT_S)
    (lab.dir / "pi1.expiry").write_text(f"{date:%Y-%m-%dT%H:%M:%SZ}")
    until(lambda: text in doctor(lab, "pi1"), lambda: doctor(lab, "pi1"))
    (lab.dir / "pi1.expiry").unlink()
