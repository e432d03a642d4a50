"""What an incident means for whoever is woken by it, and what to do: one line each, from its facts."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from vagus_controller.core.incidents.scopes import link_of
from vagus_controller.records import IncidentView, Severity, TroubleView
from vagus_controller.text.phrases import some_of

# Paths to which no traffic can fail over.
_USELESS: Final = ("down", "one-way", "direct-but-dead", "black-hole", "unproven", "riding-backup")


def impact(view: IncidentView) -> str:
    """What does not work now, the worst first."""
    bad = [each for each in view.troubles if not each.over]
    if not bad:
        return "over by now"
    found = []
    if view.quorum_lost:
        found.append("etcd accepts no writes")
    if away := _subjects(bad, "liveness", "node down"):
        found.append(f"{some_of(away)} cannot be reached on any path")
    if twins := _subjects(bad, "liveness", "duplicate"):
        found.append(f"vagus cannot tell apart the machines that report as {some_of(twins)}")
    if stopped := _subjects(bad, "liveness", "offline"):
        found.append(f"traffic of {some_of(stopped)} cannot fail over")
    stuck = _pairs(each for each in bad if each.kind == "stuck" and each.state == "stuck")
    if stuck and not (away or stopped):
        found.append(f"no traffic between {some_of(stuck)}")
    elif view.cause.kind == "link" and view.severity is Severity.CRITICAL and not found:
        found.append("traffic that uses this path is interrupted")
    if found:
        return "; ".join(found)
    if view.cause.kind == "link":
        useless = any(each.kind == "link" and each.state in _USELESS for each in bad)
        return "no traffic is lost, but a path to fail over to is missing" if useless else "connections may be slow"
    if _subjects(bad, "quorum", "healthy"):
        return "etcd has a problem that does not end by itself"
    return {
        "load": "services there may be slow",
        "quorum": "etcd works, but may not survive another failure",
        "controller": "this controller moves no traffic; agents act on their own",
        "stuck": "no traffic is lost, but this pair could not fail over",
    }.get(view.cause.kind, "no traffic is lost")


def remedy(view: IncidentView) -> str:
    """The first thing to do."""
    bad = [each for each in view.troubles if not each.over]
    cause = next((each for each in bad if each.is_cause), None)
    if not bad:
        return ""
    state, target = cause.state if cause is not None else "", view.cause.target
    if view.cause.kind == "liveness":
        names = some_of(_subjects(bad, "liveness", state)) or target
        return {
            "node down": f"check power, network and console of {names}",
            "cut off": f"check the connection of {names} to the MQTT broker",
            "offline": f"start vagus-agent on {names}, unless it was stopped on purpose",
        }.get(state, f"check {names}" + (f": {cause.reason}" if cause is not None else ""))
    if view.quorum_lost:
        return "restore etcd members until a majority answers, and leave working members running"
    if view.cause.kind in ("link", "stuck"):
        where = {
            "pair": " and ".join(target.split("--")),
            "node": target,
            "site": f"a node of site {target}",
            "fleet": "any node",
        }
        return f"run `vagus-agent doctor` on {where.get(view.cause.scope, 'a node on each side')}"
    if view.cause.kind == "controller":
        return "check this controller's uplink and its MQTT broker"
    if view.cause.kind == "quorum":
        return "follow `vagusctl why quorum`, and leave working members running"
    if view.cause.kind == "load":
        return f"reduce load on {some_of(_subjects(bad, 'load', 'spike')) or target}"
    # The reason ends with the remedy.
    return f"fix {cause.subject}: {cause.reason}" if cause is not None else ""


def _subjects(troubles: Iterable[TroubleView], kind: str, state: str) -> list[str]:
    return [each.subject for each in troubles if (each.kind, each.state) == (kind, state)]


def _pairs(troubles: Iterable[TroubleView]) -> list[str]:
    return list(dict.fromkeys(" and ".join(link_of(each.subject)[0]) for each in troubles))
