"""Text for the controller's absence."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from vagus_controller.core.absence.facts import Absence, AbsenceKind
from vagus_controller.core.absence.findings import STALE_GAP_S, TOGETHER_S
from vagus_controller.models.labels import node_label, node_labels
from vagus_controller.models.phrases import join_limited
from vagus_protocol.durations import seconds

_MAX_NAMES: Final = 5
_HALF_A_DAY_S: Final = 43_200.0
# Unix time begins on a Thursday.
_WEEKDAYS: Final = ("Thursday", "Friday", "Saturday", "Sunday", "Monday", "Tuesday", "Wednesday")
REBOOTED: Final = "it has a new boot ID, and had not announced a shutdown"


def title(absence: Absence) -> str:
    length = ""
    if absence.is_timed:
        length = f" for about {_length(absence)}"
    elif absence.length_s > STALE_GAP_S:
        length = f" for {_length(absence)} or more"
    if absence.kind is AbsenceKind.POWER_CUT:
        what = f"were off{length}" if length else "rebooted unexpectedly"
        return f"probable power cut: {_names(absence.together)} {what}"
    return f"{node_label(absence.host)} {f'went down unexpectedly{length}' if length else 'rebooted unexpectedly'}"


def story(absence: Absence) -> str:
    """Say who rebooted, from when to when, and what the other nodes did."""
    host, is_cut = node_label(absence.host), absence.kind is AbsenceKind.POWER_CUT
    began, ended = (_time(at, absence) for at in (absence.began_at, absence.ended_at))
    who = f"{_names(absence.together)} booted together" if is_cut else f"{host} booted"
    sentences = [f"The controller on {host} stopped without a shutdown at about {began}."]
    if absence.is_timed:
        sentences.append(f"{who} at {ended}.")
    else:
        sentences.append(
            f"{who}. vagus cannot tell when, because the clock of {host} may have stood still while it was off."
        )
    if absence.times > 1:
        sentences.append(f"{host} went down {'twice' if absence.times == 2 else f'{absence.times} times'} in a row.")
    sentences += _other_reboots(absence)
    if absence.kept_running:
        sentences.append(f"{_names(absence.kept_running)} kept running.")
    if absence.missing:
        sentences.append(f"{_names(absence.missing)} {'have' if absence.missing[1:] else 'has'} not reported since.")
    return " ".join(sentences)


def _other_reboots(absence: Absence) -> list[str]:
    if not absence.others:
        return []
    first_s, last_s = min(absence.others.values()), max(absence.others.values())
    if last_s - first_s > TOGETHER_S:
        return [f"{_names(absence.others)} rebooted too, at other times."]
    when = f"{seconds(abs(first_s))} {'earlier' if first_s < 0 else 'later'}"
    if absence.kind is AbsenceKind.POWER_CUT or len(absence.others) == 1:
        return [f"{_names(absence.others)} booted {when}."]
    return [f"{_names(absence.others)} booted together {when}, so the power may have failed."]


def advice(absence: Absence) -> str:
    if absence.kind is AbsenceKind.POWER_CUT:
        return "If the home had power, check the power strip or the power supply that these nodes share."
    return f"Check the power supply and the disk of {node_label(absence.host)}."


def doubts(absence: Absence) -> tuple[str, ...]:
    cause = f"whether {node_label(absence.host)} froze, crashed or lost its power"
    if absence.kind is AbsenceKind.POWER_CUT:
        cause = "whether the whole home lost its power, or only these nodes did"
    return (cause,) if absence.is_timed else ("how long this really lasted, which may be much longer", cause)


def went_down(absence: Absence) -> str:
    return f"the controller on {node_label(absence.host)} stopped without a shutdown"


def booted(nodes: Iterable[str]) -> str:
    return f"{_names(nodes)} booted"


def _names(nodes: Iterable[str]) -> str:
    labels = node_labels(nodes)
    return join_limited(labels, min(max(len(labels) - 1, 1), _MAX_NAMES))


def _length(absence: Absence) -> str:
    return f"{max(round(absence.length_s / 60), 1)} min" if absence.length_s < 120 else seconds(absence.length_s)


def _time(at: float, absence: Absence) -> str:
    days, minutes = divmod(round(at / 60), 24 * 60)
    weekday = f" on {_WEEKDAYS[days % 7]}" if absence.length_s > _HALF_A_DAY_S else ""
    return f"{minutes // 60:02}:{minutes % 60:02} UTC{weekday}"
