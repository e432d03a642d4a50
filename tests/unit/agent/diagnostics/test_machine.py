"""Tests the doctor's findings about the machine, and that they cover the controller's checks."""

from __future__ import annotations

from ipaddress import ip_address
from typing import Any

import pytest
from msgspec.structs import replace

from unit.controller.core.detect.machine.samples import SAMPLES, Sample
from vagus_agent.config import Config, MqttConfig, PathConfig, Peer
from vagus_agent.diagnostics.doctor_text import render
from vagus_agent.diagnostics.finding import BLIND_SPOT, FAULT, STOPS_PROGRAMS, UNCHECKED, Finding
from vagus_agent.diagnostics.machine import blind_spots, causes, faults
from vagus_agent.diagnostics.model import MachineFacts, MachineState
from vagus_protocol import messages
from vagus_protocol.machine.checks import BY_CODE
from vagus_protocol.messages import Disk, System, Throttling, Units, Unread
from vagus_protocol.metrics import SENSORS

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


def own(**fields: Any) -> MachineFacts:
    """Return facts in which the doctor's own reading has these values."""
    return MachineFacts(own=state(**fields), agent=state())


def agent(**fields: Any) -> MachineFacts:
    return MachineFacts(own=state(), agent=MachineState(**{"system": HEALTHY, **fields}))


def failed(*units: str) -> MachineFacts:
    return MachineFacts(own=MachineState(system=HEALTHY, units=Units(failed=units)), agent=state())


def diagnose(facts: MachineFacts, *failover: Finding) -> list[Finding]:
    return causes.combine([*failover, PASSED], [*faults.find(CONFIG, facts), *blind_spots.find(facts)])


def codes(facts: MachineFacts) -> list[str]:
    return [finding.code for finding in diagnose(facts) if finding.code]


def output(facts: MachineFacts, *failover: Finding, config: Config = CONFIG) -> str:
    return render(config, diagnose(facts, *failover), 80, verbose=False)


# The doctor does not know the kubelet's limit for a disk.
SAMPLED = [sample for sample in SAMPLES if sample.readings and sample.facts != "NearEviction"]
# The cases that the samples of the controller's checks do not cover.
SHOWN = [
    ("read-only-disk", agent(system=replace(HEALTHY, disks=(replace(ROOT, read_only=True),)))),
    ("missing-mount", failed("mnt-usb.mount")),
    ("disk-errors", own(damaged_mounts=(messages.DamagedMount(mount="/pool", errors=1, type="btrfs"),))),
    ("disk-errors", own(unread=(Unread(what="/nas", cause="ESTALE"),))),
    ("unwritable-disk", agent(unwritten=messages.Unwritten(what="/var/lib/vagus-agent/state.json", cause="EACCES"))),
    ("out-of-memory", own(oom_kills=2)),
    ("undervoltage", own(throttling=Throttling(undervoltage=True, throttled=True))),
    ("thermal-throttling", own(throttling=Throttling(throttled=True))),
    *((each.state, own(sensors={each.name: each.threshold})) for each in SENSORS if each.threshold is not None),
    ("dns-failure", MachineFacts(own=state(), agent=state(), dns_works=False)),
    ("wrong-clock", MachineFacts(own=state(), agent=state(), is_clock_synchronized=False)),
    ("no-coordination-server", agent(lacks_coordination=True)),
    ("failed-service", failed("nginx.service")),
    ("failed-service", agent(units=Units(restarting=("nginx.service",)))),
    ("failing-check", agent(failing_checks=(messages.Service(name="pihole", ok=False),))),
    ("slow-etcd-disk", agent(stalling_disks=(("mmcblk0", 7.5),))),
    (
        "expiring-certificate",
        agent(cluster_certificates=(messages.Certificate(where="127.0.0.1:6443", expires_s=9e5),)),
    ),
    ("expired-certificate", agent(cluster_certificates=(messages.Certificate(where="127.0.0.1:6443", expires_s=-1),))),
    ("kubernetes-api-failure", agent(kubernetes_error="connection refused")),
    *(
        (each.code, agent(**each.fields))
        for each in SAMPLES
        if not callable(each.fields) and "workloads" in each.fields
    ),
    ("blind-spot", agent(units=Units(error="no bus"))),
    ("blind-spot", agent(units=Units(omitted=("*",)))),
]
NOT_SHOWN = {
    "refused-address": "the failover checks report it, as claim-refused on each node that refuses the address",
    "stopped-tailscale": "the doctor's own check of Tailscale reports it",
    "lost-upgrade": "a card that has lost its upgrade has no trace of it",
    "failed-upgrade": "only the controller counts the attempts",
    "left-out": "only the controller knows that the fleet is full; the doctor notes that the node has no peers",
    "network-stalls": "only the reports of several nodes show which end delays the packets",
    "unknown-service-state": "only the controller knows which services are required",
    "kubernetes-pressure": "most agents do not read the Kubernetes Nodes; the disk or memory behind it is shown",
    "broken-tailscale": "the doctor's checks of Tailscale report it, under the same code",
    "magicdns-failure": "it takes several lookups, a minute apart",
    "expiring-https-certificate": "only the controller judges the results of checks over time",
    "unready-service": "it is a fault of the cluster, and not of this machine",
    "busy-cpu": "it is a fault only in comparison with the node's history, which the controller keeps",
    **{each.state: "only the owner can set its threshold" for each in SENSORS if each.threshold is None},
}


def test_every_check_of_the_controller_is_shown_or_excluded_for_a_reason() -> None:
    assert {*(sample.code for sample in SAMPLED), *(code for code, _ in SHOWN), *NOT_SHOWN} == BY_CODE.keys()


@pytest.mark.parametrize("sample", [sample for sample in SAMPLED if sample.code not in NOT_SHOWN], ids=str)
def test_doctor_finds_the_same_fault_as_the_controller(sample: Sample) -> None:
    machine = state(**{"memory_bytes": 4 << 30, **sample.readings})
    facts = MachineFacts(own=machine, agent=machine)
    found = [(finding.state, bool(finding.remedy)) for finding in diagnose(facts) if finding.code == sample.code]
    assert found == [("note", True)], "add the fault to diagnostics/machine/faults.py, or a reason to NOT_SHOWN"
    assert {BY_CODE[code].family for code in codes(facts)} == {BY_CODE[sample.code].family}
    assert max(map(len, output(facts).splitlines())) <= 80


@pytest.mark.parametrize(("code", "facts"), SHOWN, ids=[code for code, _ in SHOWN])
def test_fault_is_shown_with_a_remedy_but_is_no_failover_problem(code: str, facts: MachineFacts) -> None:
    [finding] = [finding for finding in diagnose(facts) if finding != PASSED]
    assert (finding.code, finding.state) == (code, "note")
    assert finding.remedy
    assert max(map(len, output(facts).splitlines())) <= 80


@pytest.mark.parametrize(
    "facts",
    [
        own(),
        own(disks=(Disk(mount="/big", used=0.95, free_bytes=200 << 30),)),
        own(unread=(Unread(what="/mnt", cause="unused"),)),
        own(throttling=Throttling(soft_temp_limit=True, undervoltage_since_boot=True)),
        failed("NetworkManager-wait-online.service", "hciuart.service"),
        # The agent's reading is older than the doctor's, and the owner has freed the space since.
        agent(system=replace(HEALTHY, disks=(FULL_ROOT,))),
    ],
)
def test_healthy_machine_has_no_findings(facts: MachineFacts) -> None:
    assert codes(facts) == []


def test_blind_spot_comes_from_the_agent_although_root_can_read_the_disk() -> None:
    full = replace(FULL_ROOT, mount=CLOSED.what)
    facts = MachineFacts(own=state(disks=(ROOT, full)), agent=state(unread=(CLOSED,)))
    assert codes(facts) == ["full-disk", "blind-spot"]
    assert output(facts).startswith("The machine has 1 fault and 1 blind spot.")
    assert "setfacl -m u:vagus-agent:x /home/pi" in diagnose(facts)[-1].remedy


def test_blind_spots_are_unknown_without_the_agent() -> None:
    facts = MachineFacts(own=state(disks=(FULL_ROOT,), unread=(CLOSED,)), agent=None)
    assert [finding.subject for finding in diagnose(facts)[1:]] == [FAULT, UNCHECKED, UNCHECKED]
    assert BLIND_SPOT not in {finding.subject for finding in diagnose(facts)}


def test_failed_reading_is_reported_and_replaced_by_the_agents() -> None:
    assert codes(MachineFacts(own=None, agent=state(cpu_iowait=0.9))) == ["io-stall", "not-checked"]
    verdict = output(MachineFacts(own=None, agent=state()), config=replace(CONFIG, peers=())).split("\n\n")[0]
    assert " ".join(verdict.split()) == (
        "Found no problems with vagus on tokyo, which has no peers yet. Some checks could not run."
    )


def test_full_conntrack_table_comes_first_and_replaces_the_advice_about_the_firewall() -> None:
    facts = MachineFacts(own=state(conntrack_used=1.0, temperature_c=90.0), agent=state(), dns_works=False)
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
