"""Compares the fields that each modelled agent reports with those of a real agent.

The controller takes a missing field for an older agent or a missing measurement, and then decides differently.
`tests/lab/test_quorum.py` supplies the real reports.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final
from unittest.mock import patch

from msgspec import Struct, structs

from sim import storms
from sim.machines.fleet import MachineFleet
from vagus_controller.core.fleet.fleet import Fleet
from vagus_lab.offline.days import fleet as days
from vagus_lab.offline.days.schedule import Scenario
from vagus_lab.offline.modelled_fleet import ModelledFleet
from vagus_lab.soak.schedule import TimedFault
from vagus_protocol.messages import Report

# The parts of a report whose own fields are compared too.
_NESTED: Final = ("links", "etcd")
_MEMBERS: Final = ("c", "d", "e")

# A real agent fills these only on some machines, or with faults that the comparison does not have.
_OCCASIONAL: Final = """
    certificates cluster_certificates dns dropped_events hold_s relayed samples stalls steps units unwritten workloads
    etcd.election_s etcd.heartbeat_s etcd.patience_s etcd.quota_bytes links.blocked_ports links.large_lost_s
    links.asleep links.obstacle links.obstacles links.pinged_s links.reordered links.waited_s late upkeep usage
"""
# No model has packet counters, packet copies, relays, a slow event loop, a repair program or etcd's log and data.
_UNMODELLED: Final = """
    copies lag_s repair links.heard links.relayed_by links.sent
    etcd.age_s etcd.applied_index etcd.cluster_id etcd.db_bytes etcd.raft_index etcd.version
"""
# The modelled fleets do not fence off old controllers, and their links give no reasons.
_UNMODELLED_IN_LARGE_FLEETS: Final = "epoch generation links.reason"


def _play_storm() -> None:
    storms.StormFleet(1).play([TimedFault("etcd-stop", _MEMBERS[:2], 0, 20)])


def _play_large_fleet() -> None:
    with TemporaryDirectory() as folder:
        fleet = ModelledFleet(Path(folder), monitor_only=False)
        for node in _MEMBERS:
            fleet.join(node, node, monitor_only=False).etcd_members = _MEMBERS
        fleet.run(60)


def _play_days() -> None:
    loss = TimedFault("quorum-loss", _MEMBERS[:2], 0, 20)
    days.play(Scenario({"home": _MEMBERS}, [loss], 30, fails_over=True, etcd=_MEMBERS))


def _play_machines() -> None:
    MachineFleet().play([], until=120)


# Each model, with a short run and the fields that it leaves out.
MODELS: Final[dict[str, tuple[Callable[[], None], str]]] = {
    # It has no machine to measure, and no tailnet.
    "sim/agent.py": (_play_storm, "system clock access broker tailscale links.relay links.transport"),
    # Only its machine has faults.
    "sim/machines/node.py": (_play_machines, "access broker epoch generation event_seq etcd links"),
    # Its etcd never fails.
    "offline/modelled_agent.py": (
        _play_large_fleet,
        f"{_UNMODELLED_IN_LARGE_FLEETS} etcd.absence etcd.fault etcd.reason etcd.read_error etcd.reads_failing_s",
    ),
    "offline/days/node.py": (_play_days, _UNMODELLED_IN_LARGE_FLEETS),
}


def missing_fields(real: Iterable[Report]) -> dict[str, list[str]]:
    """Return, for each model that has any, the fields of the `real` reports that it neither fills nor leaves out."""
    expected = _filled(real) - {*_OCCASIONAL.split(), *_UNMODELLED.split()}
    missing = {}
    for name, (play, left_out) in MODELS.items():
        with patch.object(Fleet, "on_report", autospec=True, side_effect=Fleet.on_report) as on_report:
            play()
        modelled, excused = _filled(call.args[1] for call in on_report.call_args_list), set(left_out.split())
        missing[name] = sorted(each for each in expected - modelled if excused.isdisjoint((each, each.split(".")[0])))
    return {name: fields for name, fields in missing.items() if fields}


def _filled(reports: Iterable[Report]) -> set[str]:
    return {field for report in reports for field in _fields_of(report)}


def _fields_of(message: Struct, prefix: str = "") -> Iterator[str]:
    """Yield the fields that differ from their defaults, such as "links.every_s"."""
    for field in structs.fields(message):
        if (value := getattr(message, field.name)) != field.default:
            yield prefix + field.name
            if field.name in _NESTED:
                for part in value if isinstance(value, tuple) else (value,):
                    yield from _fields_of(part, f"{field.name}.")
