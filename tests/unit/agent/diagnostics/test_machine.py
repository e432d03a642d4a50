"""Tests the doctor's findings about the machine, which come from the same table as the controller's faults."""

from __future__ import annotations

from ipaddress import ip_address
from typing import Any

import pytest
from msgspec.structs import replace

from unit.controller.core.detect.machine.samples import SAMPLES, Sample
from vagus_agent.config import Config, MqttConfig, PathConfig, Peer
from vagus_agent.diagnostics.doctor_text import render
from vagus_agent.diagnostics.finding import BLIND_SPOT, FAULT, STOPS_PROGRAMS, UNCHECKED, Finding
from vagus_agent.diagnostics.machine import causes, faults
from vagus_agent.diagnostics.model import MachineFacts, MachineState
from vagus_faults.spec import FaultSpec
from vagus_faults.specs import SPECS
from vagus_protocol import messages
from vagus_protocol.messages import Disk, Report, System, Throttling, Units, Unread

CONFIG = Config(
    fleet="f",
    node="tokyo",
    addresses=(ip_address("10.99.0.1"),),
    paths=(PathConfig(name="overlay", interface="tailscale0"),),
    mqtt=MqttConfig(brokers=()),
    keys_file="/k",
    peers=(Peer(name="pi", addresses=(ip_address("10.99.0.2"),)),),
)
ROOT = Disk(mount="/", used=0.4, free_bytes=9 << 30)
FULL_ROOT = Disk(mount="/", used=1.0, free_bytes=0)
HEALTHY = System(cores=4, load1=0.1, load5=0.1, load15=0.1, uptime_s=9000, disks=(ROOT,))
CLOSED = Unread(what="/home/pi/usb", cause="EACCES", closed_directory="/home/pi")
PASSED = Finding("ok", "keys", "the keys are fine")
NO_BROKER = Finding(
    "problem", "broker", "cannot connect", "check its firewall", "broker-unreachable",
    explained_by=("full-conntrack-table",),
)  # fmt: skip
NO_AGENT = Finding("problem", "agent", "no agent", "restart it", "agent-silent", explained_by=STOPS_PROGRAMS)


def state(**fields: Any) -> MachineState:
    return MachineState(system=replace(HEALTHY, **fields))


def report(**fields: Any) -> Report:
    """Return the agent's report with these values of `System` and of `Report`."""
    readings = {name: fields.pop(name) for name in System.__struct_fields__ if name in fields}
    return replace(Report.empty(CONFIG.node), system=replace(HEALTHY, **readings), **fields)


def own(**fields: Any) -> MachineFacts:
    """Return facts in which the doctor's own reading has these values."""
    return MachineFacts(own=state(**fields), agent=report())


def agent(**fields: Any) -> MachineFacts:
    return MachineFacts(own=state(), agent=report(**fields))


def failed(*units: str) -> MachineFacts:
    return MachineFacts(own=MachineState(system=HEALTHY, units=Units(failed=units)), agent=report())


def diagnose(facts: MachineFacts, *failover: Finding) -> list[Finding]:
    return causes.combine([*failover, PASSED], list(faults.find(CONFIG, facts)))


def codes(facts: MachineFacts) -> list[str]:
    return [finding.code for finding in diagnose(facts) if finding.code]


def output(facts: MachineFacts, *failover: Finding, config: Config = CONFIG) -> str:
    return render(config, diagnose(facts, *failover), 80, verbose=False)


# One report is enough for these samples, but their rows need more.
NOT_SHOWN = {
    "BrokenTailscale": "the doctor's checks of Tailscale report it, under the same code",
    "BusyCpu": "it is a fault only in comparison with the node's history",
    "ExpiringKey": "the doctor's checks of Tailscale report it",
    "NearEviction": "this sample's kubelet is known only from the cluster's Nodes",
    "SlowEtcdDisk": "it takes a history of the disk",
    "StallingDisk": "it takes a history of the disk",
    "Stalled": "only the reports of several nodes show which end delays the packets",
    "UnreadCertificates": "they are often unread for the first minutes of k3s",
    "WrongClock": "it takes the clocks of other nodes",
}


@pytest.mark.parametrize("sample", [each for each in SAMPLES if each.is_plain and each.facts not in NOT_SHOWN], ids=str)
def test_doctor_finds_the_same_fault_as_the_controller(sample: Sample) -> None:
    sent = report(**{"memory_bytes": 4 << 30, **sample.fields})
    facts = MachineFacts(own=MachineState(system=sent.system, units=sent.units), agent=sent, dns_works=sent.dns)
    found = [(finding.code, finding.state, bool(finding.remedy)) for finding in diagnose(facts) if finding != PASSED]
    assert found == [(sample.code, "note", True)], "if the row needs a history, add a reason to NOT_SHOWN"
    assert max(map(len, output(facts).splitlines())) <= 80


@pytest.mark.parametrize(
    ("code", "facts"),
    [
        ("read-only-disk", agent(disks=(replace(ROOT, read_only=True),))),
        ("failed-service", agent(units=Units(restarting=("nginx.service",)))),
        ("missing-mount", failed("mnt-usb.mount")),
        ("out-of-memory", own(oom_kills=2)),
        ("wrong-clock", MachineFacts(own=state(), agent=report(), is_clock_synchronized=False)),
        ("slow-etcd-disk", MachineFacts(own=state(), agent=report(), stalling_disks={"mmcblk0": 7.5})),
    ],
)
def test_sign_that_only_one_reading_has_is_shown_with_a_remedy(code: str, facts: MachineFacts) -> None:
    [finding] = [finding for finding in diagnose(facts) if finding != PASSED]
    assert (finding.code, finding.state) == (code, "note")
    assert finding.remedy


@pytest.mark.parametrize(
    "facts",
    [
        own(),
        own(disks=(Disk(mount="/big", used=0.95, free_bytes=200 << 30),)),
        own(unread=(Unread(what="/mnt", cause="unused"),)),
        own(throttling=Throttling(soft_temp_limit=True, undervoltage_since_boot=True)),
        failed("NetworkManager-wait-online.service", "hciuart.service"),
        # The agent's reading is older than the doctor's, and the owner has freed the space since.
        agent(disks=(FULL_ROOT,)),
        agent(dns=False),
        agent(tailscale=messages.Tailscale(backend_state="Running", gaps=("ipv6",))),
    ],
)
def test_healthy_machine_has_no_findings(facts: MachineFacts) -> None:
    assert codes(facts) == []


def test_blind_spot_comes_from_the_agent_although_root_can_read_the_disk() -> None:
    full = replace(FULL_ROOT, mount=CLOSED.what)
    facts = MachineFacts(own=state(disks=(ROOT, full)), agent=report(unread=(CLOSED,)))
    assert codes(facts) == ["full-disk", "blind-spot"]
    assert output(facts).startswith("The machine has 1 fault and 1 blind spot.")
    assert "setfacl -m u:vagus-agent:x /home/pi" in diagnose(facts)[-1].remedy


def test_blind_spots_are_unknown_without_the_agent() -> None:
    facts = MachineFacts(own=state(disks=(FULL_ROOT,), unread=(CLOSED,)), agent=None)
    assert [finding.subject for finding in diagnose(facts)[1:]] == [FAULT, UNCHECKED, UNCHECKED]
    assert BLIND_SPOT not in {finding.subject for finding in diagnose(facts)}


def test_failed_reading_is_reported_and_replaced_by_the_agents() -> None:
    assert codes(MachineFacts(own=None, agent=report(cpu_iowait=0.9))) == ["io-stall", "not-checked"]
    verdict = output(MachineFacts(own=None, agent=report()), config=replace(CONFIG, peers=())).split("\n\n")[0]
    assert " ".join(verdict.split()) == (
        "Found no problems with vagus on tokyo, which has no peers yet. Some checks could not run."
    )


def test_full_conntrack_table_comes_first_and_replaces_the_advice_about_the_firewall() -> None:
    facts = MachineFacts(own=state(conntrack_used=1.0, temperature_c=90.0), agent=report(), dns_works=False)
    findings = diagnose(facts, NO_BROKER)
    assert [finding.code for finding in findings if finding.code] == [
        "full-conntrack-table",
        "broker-unreachable",
        "high-temperature",
        "dns-failure",
    ]
    assert findings[1].state == "problem"
    text = output(facts, NO_BROKER)
    assert text.split("\n\n")[1].startswith("Fault: the conntrack table")
    assert "firewall" not in text
    assert "resolv.conf" not in text


def test_conntrack_table_with_room_left_does_not_excuse_the_broker() -> None:
    assert NO_BROKER in diagnose(own(conntrack_used=0.92), NO_BROKER)


@pytest.mark.parametrize(("mount", "is_cause"), [("/", True), ("/mnt/backup", False)])
def test_only_a_full_system_disk_explains_a_dead_agent(mount: str, is_cause: bool) -> None:
    disks = {"/": ROOT, mount: replace(FULL_ROOT, mount=mount)}
    findings = diagnose(own(disks=tuple(disks.values())), NO_AGENT)
    assert findings[0].code == ("full-disk" if is_cause else "agent-silent")
    [problem] = [finding for finding in findings if finding.state == "problem"]
    assert bool(problem.evidence) == is_cause
    assert problem.remedy.endswith(NO_AGENT.remedy)


def test_many_failed_units_fit_on_one_screen() -> None:
    text = output(failed(*(f"job-{number}.service" for number in range(30))))
    assert text.startswith("The machine has 30 faults.")
    assert len(text.splitlines()) < 24


def test_new_row_appears_in_the_doctor_without_another_edit(monkeypatch: pytest.MonkeyPatch) -> None:
    row = FaultSpec(
        code="stopped-fan",
        find=lambda seen: [("fan", ())] if seen.system and seen.system.sensors.get("fan_speed") == 0 else [],
        facts=tuple,
        title="the fan has stopped on {node}",
        recovery="the fan on {node} turns again",
        remedy=lambda _: "check its cable",
    )
    assert faults.SPECS is SPECS
    monkeypatch.setattr(faults, "SPECS", (*SPECS, row))
    assert codes(own(sensors={"fan_speed": 900})) == []
    assert codes(own(sensors={"fan_speed": 0})) == ["stopped-fan"]
    assert "Fault: the fan has stopped on tokyo.\n  To do: check its cable." in output(own(sensors={"fan_speed": 0}))


@pytest.mark.parametrize(
    ("celsius", "expected"), [(85.0, ["undervoltage", "thermal-throttling"]), (50.0, ["undervoltage"])]
)
def test_undervoltage_does_not_hide_throttling_by_heat(celsius: float, expected: list[str]) -> None:
    assert codes(own(throttling=Throttling(undervoltage=True, throttled=True), temperature_c=celsius)) == expected


def failing(**fields: Any) -> MachineFacts:
    return agent(services=(messages.Service(name="nas", ok=False, **fields),))


@pytest.mark.parametrize(
    ("facts", "advice"),
    [
        (own(unread=(Unread(what="/nas", cause="hangs", since_s=1.0),)), "findmnt -CM /nas"),
        (failing(failure="timeout", address="192.168.1.9"), "check that the device is on"),
        (failing(failure="refused", address="192.168.1.9"), "start the service"),
        (failing(failure="refused", address="127.0.0.1"), "on tokyo, run `sudo ss -ltnp`"),
        (failing(failure="refused", peer="pi"), "on pi, run `sudo ss -ltnp`"),
    ],
)
def test_remedy_fits_the_kind_of_fault(facts: MachineFacts, advice: str) -> None:
    [finding] = [finding for finding in diagnose(facts) if finding != PASSED]
    assert advice in finding.remedy


def test_disk_near_the_kubelets_limit_is_shown() -> None:
    units = Units(active=messages.ActiveServices(running=("kubelet.service",)))
    machine = MachineState(system=replace(HEALTHY, disks=(replace(ROOT, used=0.84),)), units=units)
    assert codes(MachineFacts(own=machine, agent=report())) == ["low-disk-space"]
