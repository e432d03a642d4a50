"""The blind spots: disks, files and services that the agent should monitor but cannot read.

Other rows use the helpers here so that they do not mistake missing data for a recovery.
"""

from __future__ import annotations

from collections.abc import Iterator
from fnmatch import fnmatchcase
from shlex import quote
from typing import Any, Final, NamedTuple

from vagus_faults.observation import Observation
from vagus_faults.spec import FaultSpec, Timing, always
from vagus_protocol.health import is_blind_spot
from vagus_protocol.messages import Unread, UnreadCause
from vagus_protocol.phrases import count
from vagus_protocol.upgrades import OLDEST_RELEASE, is_older

_CODE: Final = "blind-spot"
# The owner may accept a blind spot, so it gets one notification, which says how to ignore it.
BLIND_SPOT_COLUMNS: Final[dict[str, Any]] = {
    "code": _CODE,
    "recovery": "vagus can watch {subject} on {node} again",
    "can_be_harmless": True,
    "has_reminders": False,
}


class OmittedMounts(NamedTuple):
    number: int


class NoSystemd(NamedTuple):
    error: str


class OmittedUnits(NamedTuple):
    pass


class UnreadCertificates(NamedTuple):
    pass


class OldAgent(NamedTuple):
    version: str


def cannot_read(seen: Observation, file_name: str) -> bool:
    """Return whether the agent cannot read one of its sources, such as "fstab"."""
    return any(entry.what.endswith(f"/{file_name}") for entry in seen.unread)


def may_be_unlisted(seen: Observation, mount: str) -> bool:
    """Return whether a file system may be absent from the report although it has a fault."""
    if seen.system is None:
        return True
    if any(disk.mount == mount for disk in seen.disks):
        return False
    return bool(seen.system.omitted_mounts) or cannot_read(seen, "mountinfo")


def may_be_omitted(seen: Observation, unit: str) -> bool:
    """Return whether a unit may be absent from the lists of broken units although it is broken."""
    units = seen.report.units
    if units is None or units.error or unit in units.undecided:
        return True
    return any(fnmatchcase(unit, pattern) for pattern in _omitted_patterns(seen))


def _omitted_patterns(seen: Observation) -> tuple[str, ...]:
    return seen.report.units.omitted if seen.report.units is not None else ()


def _omitted_mounts(seen: Observation) -> Iterator[tuple[str, OmittedMounts]]:
    if seen.system is not None and seen.system.omitted_mounts:
        yield "mounts", OmittedMounts(seen.system.omitted_mounts)


def _no_systemd(seen: Observation) -> Iterator[tuple[str, NoSystemd]]:
    if seen.report.units is not None and seen.report.units.error:
        yield "systemd", NoSystemd(seen.report.units.error)


def _omitted_units(seen: Observation) -> Iterator[tuple[str, OmittedUnits]]:
    """Use a unit template as the subject, so that a rule which ignores its instances also ignores this fault."""
    return (("systemd" if pattern == "*" else pattern, OmittedUnits()) for pattern in _omitted_patterns(seen))


def _unread_certificates(seen: Observation) -> Iterator[tuple[str, UnreadCertificates]]:
    """A stopped k3s shows no certificate either, and a silent API server has its own row."""
    if seen.report.cluster_certificates is None:
        active = seen.trends.units.active
        is_running = active is not None and any(unit.startswith("k3s") for unit in active.running)
        is_explained = any(code == "kubernetes-api-failure" for code, _ in seen.faults)
        if (is_running and not is_explained) or seen.is_open(_CODE, "certificates"):
            yield "certificates", UnreadCertificates()


def _old_agent(seen: Observation) -> Iterator[tuple[str, OldAgent]]:
    if (version := seen.around.agent_version) and is_older(version, OLDEST_RELEASE):
        yield "agent-version", OldAgent(version)


def _explain(entry: Unread) -> tuple[str, str]:
    """Return why the agent cannot read a mount or a file, and the remedy."""
    if directory := entry.closed_directory:
        return (
            f"the agent may not enter {directory}",
            f"run `sudo apt-get install -y acl && sudo setfacl -m u:vagus-agent:x {quote(directory)}`",
        )
    match entry.cause:
        case "EACCES":
            return "the agent may not read it", "mount it elsewhere too, or add `allow_other` if it is a FUSE mount"
        case UnreadCause.PRIVATE_TMP:
            return (
                "the agent has private temporary directories",
                "mount it elsewhere, or set `PrivateTmp=no` with `sudo systemctl edit vagus-agent`",
            )
        case UnreadCause.BAD_NAME:
            return "its name is too long, or is not UTF-8", "rename the mount point"
        case UnreadCause.NO_VALUE:
            return "the agent gets no value from it", f"run `sudo -u vagus-agent cat {quote(entry.what)}` to see why"
        case UnreadCause.UNMATCHED:
            return (
                "a btrfs mount matches no disk there, so its errors and missing disks are unknown",
                "run `findmnt -t btrfs`, and mount each file system by its UUID or its device's real name",
            )
        case UnreadCause.UNREADABLE:
            return "the agent cannot read this file", f"run `sudo chmod a+r {quote(entry.what)}`"
    return f"reading it fails with {entry.cause}", f"run `sudo -u vagus-agent df {quote(entry.what)}` to see why"


SPECS: Final[tuple[FaultSpec[Any], ...]] = (
    FaultSpec(
        **BLIND_SPOT_COLUMNS,
        find=lambda seen: ((entry.what, entry) for entry in seen.unread if is_blind_spot(entry)),
        facts=Unread,
        is_hidden=lambda seen, mount: may_be_unlisted(seen, mount) or any(each.what == mount for each in seen.unread),
        title="vagus cannot watch {subject} on {node}",
        detail=lambda entry: _explain(entry)[0],
        impact="a fault there may go unnoticed",
        remedy=lambda entry: _explain(entry)[1],
    ),
    FaultSpec(
        **BLIND_SPOT_COLUMNS,
        find=_omitted_mounts,
        facts=OmittedMounts,
        fixed_subject="mounts",
        is_hidden=lambda seen, _: seen.system is None,
        title="vagus cannot watch all file systems on {node}",
        detail=lambda omitted: f"a report has no room for the {count(omitted.number, 'emptiest one')}",
        remedy=lambda _: "run `sudo df -h`, and free space or unmount those that you do not need",
    ),
    FaultSpec(
        **BLIND_SPOT_COLUMNS,
        find=_no_systemd,
        facts=NoSystemd,
        fixed_subject="systemd",
        is_hidden=lambda seen, _: seen.report.units is None,
        title="vagus cannot watch the services on {node}",
        detail=lambda systemd: f"systemd does not answer ({systemd.error})",
        impact="a failed service would go unnoticed",
        remedy=lambda _: "run `sudo apt-get install -y dbus && sudo systemctl start dbus`",
        explains={"unknown-service-state": always},
    ),
    FaultSpec(
        **BLIND_SPOT_COLUMNS,
        find=_omitted_units,
        facts=OmittedUnits,
        is_hidden=lambda seen, _: seen.report.units is None or bool(seen.report.units.error),
        title="vagus cannot list all failed units on {node}",
        impact="so many have failed that a new failure may go unnoticed",
        remedy=lambda _: (
            "run `systemctl --failed --no-pager`, and clear the old failures with `sudo systemctl reset-failed`"
        ),
    ),
    FaultSpec(
        **BLIND_SPOT_COLUMNS,
        find=_unread_certificates,
        facts=UnreadCertificates,
        fixed_subject="certificates",
        timing=Timing(hold_s=900.0),
        title="vagus cannot watch the certificates of k3s on {node}",
        impact="they would expire without a warning",
        remedy=lambda _: "check in the log of k3s that its kubelet has started, and listens on 127.0.0.1:10250",
    ),
    FaultSpec(
        code=_CODE,
        find=_old_agent,
        facts=OldAgent,
        fixed_subject="agent-version",
        is_hidden=lambda seen, _: not seen.around.agent_version,
        # Leave time for a rollback of the controller, which lets the node upgrade in two steps.
        timing=Timing(hold_s=1800.0),
        title="the agent on {node} is too old for this controller",
        recovery="the agent on {node} runs a supported release now",
        detail=lambda agent: f"it runs release {agent.version}, and the oldest supported one is {OLDEST_RELEASE}",
        impact="a fault there may go unnoticed",
        remedy=lambda _: "uninstall vagus on the node, and add it again with `sudo vagusctl nodes add NAME --again`",
        is_remedy_local=False,
        has_reminders=False,
    ),
)
