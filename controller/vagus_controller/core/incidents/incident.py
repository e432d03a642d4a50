"""A single incident with its troubles, timeline, title and explanation."""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable
from typing import Any, Final, Literal, TypeVar

import msgspec

from vagus_controller.core.detect.link.status import badness
from vagus_controller.core.detect.verdict import RANK, QuorumFacts
from vagus_controller.core.fleet.fleet import Fleet
from vagus_controller.core.fleet.oom import TAILSCALE
from vagus_controller.core.incidents import incident_text as text
from vagus_controller.core.incidents import spikes
from vagus_controller.core.incidents import timeline_text as timeline
from vagus_controller.core.incidents.report import Event, Fault, IncidentReport
from vagus_controller.core.incidents.scopes import Cause, Key, Trouble, grade, link_of, own_cause
from vagus_controller.models.records import IncidentBrief, IncidentStep, IncidentView, NoteView, Severity, TroubleView

# Maximum length of a timeline. A longer one keeps its first `_FIRST_STEPS` entries and its newest entries.
_MOST_STEPS: Final = 200
_FIRST_STEPS: Final = 20
_MOST_NOTES: Final = 100
_MOST_TROUBLES: Final = 50
_NAMED: Final = 3
_MOST_SPIKE_CAUSES: Final = 20
# An impaired link flaps between states, so an incident keeps its name this long after that state was last seen.
_RENAME_S: Final = 60.0
# Links that fail within this many seconds of an OOM kill of Tailscale are blamed on that kill.
_OOM_EXPLAINS_S: Final = 30.0

StepKind = Literal["verdict", "action", "person", "incident"]
State = Literal["open", "over", "resolved", "merged"]
T = TypeVar("T", "Lasting", IncidentView)
L = TypeVar("L", IncidentStep, NoteView)


class Lasting(msgspec.Struct, kw_only=True):
    """The part of an incident that is saved across restarts. It holds no monotonic times.

    `id` is 0 until the incident is announced.
    """

    id: int = 0
    cause: Cause
    state: State = "open"
    at: float = 0.0
    ended_at: float | None = None
    worst: Severity = Severity.OK
    title: str = ""
    # The state that the title names, the severity of that state, and the peak number of troubles in the cause.
    called: str = ""
    called_as: Severity = Severity.OK
    most: int = 0
    # The incident at its worst, as (severity rank, severity rank of the cause, number of troubles). The next fields
    # hold its texts at that time.
    peak: tuple[int, int, int] = (0, 0, 0)
    peak_title: str = ""
    peak_called: str = ""
    peak_why: str = ""
    peak_doubts: tuple[str, ...] = ()
    # `why` explains the chain of causes, and `doubts` lists what the evidence leaves open.
    why: str = ""
    doubts: tuple[str, ...] = ()
    did: str = ""
    reopened: int = 0
    acknowledged_by: str = ""
    acknowledged_at: float | None = None
    resolved_by: str = ""
    resolution: str = ""
    # The incident's severity when an operator resolved it.
    resolved_as: Severity = Severity.OK
    merged_into: int | None = None
    # For a harmless load spike, the causes by which a recurrence is recognised.
    spike_causes: tuple[str, ...] = ()
    # How many of the reopenings in `reopened` were recurrences of a load spike.
    recurred: int = 0
    timeline: list[IncidentStep] = []
    notes: list[NoteView] = []


def moved(kept: T, by_s: float, since: float = 0.0) -> T:
    """Return a copy in which all timestamps from `since` onwards are shifted by `by_s` seconds."""
    times = {name: getattr(kept, name) for name in ("at", "ended_at", "acknowledged_at")}
    found: dict[str, Any] = {name: at + by_s for name, at in times.items() if at is not None and at >= since}
    for name in ("timeline", "notes"):
        lines = getattr(kept, name)
        found[name] = type(lines)(_later(line, by_s, since) for line in lines)
    return msgspec.structs.replace(kept, **found)


def _later(line: L, by_s: float, since: float) -> L:
    return msgspec.structs.replace(line, at=line.at + by_s) if line.at >= since else line


class Incident:
    """A group of troubles with a common cause.

    `opened` is the monotonic time of the first trouble. `moved` holds the pairs that left their primary path during the
    incident.
    """

    def __init__(self, cause: Cause, now: float, at: float) -> None:
        self.kept = Lasting(cause=cause, at=at)
        self.opened = now
        # When the incident was opened or last reopened.
        self.since = now
        self.ended: float | None = None
        self.troubles: dict[Key, Trouble] = {}
        self.pairs: set[tuple[str, str]] = set()
        self.moved: set[tuple[str, str]] = set()
        # When the last active trouble ended; None while any trouble is active.
        self.quiet_since: float | None = None
        self.severity = Severity.OK
        # The number of active troubles that are part of the cause, as opposed to consequences.
        self.causes = 0
        # The incident's faulty links that currently carry traffic.
        self.in_use: set[Key] = set()
        # When the state named in the title was last seen.
        self.called_at = now
        # `acted` is true if vagus moved traffic for this incident. `joined` is true if new problems were added after an
        # operator resolved it.
        self.acted = False
        self.joined = False
        self.changed = False
        # The incident's previous cause, if a wider cause replaced it.
        self.former: Cause | None = None
        # Steps not yet on the timeline, grouped by (kind, topic) so that similar steps can become one entry.
        self._steps: dict[tuple[StepKind, str], list[IncidentStep]] = {}

    @property
    def cause(self) -> Cause:
        return self.kept.cause

    @property
    def is_open(self) -> bool:
        return self.kept.state == "open" and self.kept.id != 0

    def move(self, by_s: float, since: float) -> None:
        """Shift all timestamps from `since` onwards by `by_s` seconds, after the wall clock was corrected."""
        self.kept = moved(self.kept, by_s, since)
        for steps in self._steps.values():
            steps[:] = [_later(step, by_s, since) for step in steps]

    def bad(self) -> list[Trouble]:
        return [trouble for trouble in self.troubles.values() if trouble.over is None]

    def lost_quorum(self) -> Trouble | None:
        """Return the trouble for a quorum that is currently lost, or None."""
        lost = (each for key, each in self.troubles.items() if key[0] == "quorum" and each.state == "lost")
        return next((each for each in lost if each.over is None), None)

    def is_cause(self, trouble: Trouble) -> bool:
        if self.cause.scope == "apart":
            return self.cause.parts(trouble.key)
        return self.cause in trouble.scopes or own_cause(trouble.key) == self.cause

    def is_no_more_of(self, trouble: Trouble) -> bool:
        """Return whether the silent node that caused `trouble` is back, so that a recurrence has another cause."""
        return self.cause.kind == "liveness" and not (self.is_cause(trouble) or any(map(self.is_cause, self.bad())))

    def orphans(self) -> list[Trouble]:
        """Return the troubles that are still active although their cause has ended."""
        bad = self.bad()
        if not any(map(self.is_cause, bad)):
            return bad
        if self.cause.kind != "liveness":
            return []
        silent = {each.key[1] for each in bad if each.key[0] == "liveness"}
        return [each for each in bad if each.nodes and silent.isdisjoint(each.nodes)]

    def recovered_at(self) -> float:
        """Return the latest time at which a trouble that is part of the cause ended."""
        ends = (each.over for each in self.troubles.values() if each.over is not None and self.is_cause(each))
        return max(ends, default=self.since)

    @property
    def is_harmless(self) -> bool:
        return self.cause.kind == "load" and all(kind in ("load", "machine") for kind, _ in self.troubles)

    def take(self, trouble: Trouble) -> None:
        self.joined = self.joined or self.troubles.get(trouble.key) is not trouble
        self.troubles[trouble.key] = trouble
        if trouble.key[0] in ("link", "stuck"):
            self.pairs.add(link_of(trouble.key[1])[0])
        self.changed = True

    def give(self, key: Key, *, was: bool) -> None:
        """Remove a trouble that moves to another incident.

        If `was` is false, the trouble was misassigned, so the peak severity and title are reset.
        """
        del self.troubles[key]
        # A node outage keeps its peak even if the node's links move to another incident.
        if not was and not (self.cause.kind == "liveness" and key[0] in ("link", "stuck")):
            self.kept.peak, self.kept.peak_title = (0, 0, 0), ""
        self.changed = True

    def _clock(self, moment: float) -> str:
        return text.time_of_day(self.kept.at + moment - self.opened)

    def weigh(self, fleet: Fleet, carries: Callable[[tuple[str, str], str], bool]) -> None:
        """Update the incident's severity, title and explanation.

        `carries(pair, path)` returns whether the pair's traffic uses that path.
        """
        bad = self.bad()
        self.in_use = self._in_use(carries)
        found = (cause for each in bad if each.key[0] == "load" for cause in spikes.causes(each.facts, every=True))
        causes_so_far = tuple(dict.fromkeys((*self.kept.spike_causes, *found)))[:_MOST_SPIKE_CAUSES]
        self.kept.spike_causes = causes_so_far if self.is_harmless else ()
        if not bad:
            every = list(self.troubles.values())
            if self.kept.id and every and not (self.kept.title and self.kept.peak_title):
                self._call(every)
                self.kept.title = self.kept.peak_title = self._title(every, whole=True)
                self.kept.why = text.why(self.cause, every, self.is_cause, self._clock)
            if self.kept.id:
                self.kept.worst = max(self.kept.worst, self.severity, key=RANK.index)
            if self.is_open:
                self.kept.peak_title = self.kept.peak_title or self.kept.title
                self.kept.title, self.kept.doubts = text.recovered(self.cause, self.kept.called), ()
            return
        self._call(bad)
        stopped = self.cause.kind == "liveness" and any(each.state == "offline" for each in bad)
        self.severity = max((_severity(trouble, self.in_use, stopped=stopped) for trouble in bad), key=RANK.index)
        self.causes = sum(map(self.is_cause, bad))
        if self.kept.id:
            kept = self.kept
            kept.worst = max(kept.worst, self.severity, key=RANK.index)
            if not kept.title or any(trouble.verdict is not None for trouble in self.troubles.values()):
                kept.title = self._title(bad)
            if not kept.why or all(trouble.verdict is not None for trouble in bad):
                # Troubles restored after a restart have no verdict yet, so their saved explanation is kept.
                kept.why = text.why(self.cause, bad, self.is_cause, self._clock)
                kept.doubts = text.doubts(fleet, self.cause, bad, self.is_cause)
                if killed := self._tailscale_killed_on(fleet):
                    kept.why, kept.doubts = text.after_tailscale_oom(killed, kept.why), ()
            causes = [RANK.index(trouble.severity) for trouble in bad if self.is_cause(trouble)]
            lost = self.lost_quorum() is not None
            height = (RANK.index(self.severity) + lost, max(causes, default=0), len(bad))
            # Troubles left after the cause has ended may be worse, but must not replace the cause as the peak.
            replaces = self.cause.kind == "machine" or kept.called == "node down"
            renamed = replaces and height[:2] == kept.peak[:2] and kept.called != kept.peak_called
            explained = height == kept.peak and bool(self._tailscale_killed_on(fleet))
            if renamed or explained or (bool(causes), *height) > (kept.peak[1] > 0, *kept.peak):
                kept.peak, kept.peak_title = height, self._title(bad if causes else [], whole=True)
                kept.peak_why, kept.peak_doubts, kept.peak_called = kept.why, kept.doubts, kept.called

    def _tailscale_killed_on(self, fleet: Fleet) -> list[str]:
        """Return the ends of the failed links whose Tailscale was probably killed for lack of memory at the time."""
        if self.cause.kind != "link" or self.cause.scope not in ("node", "pair"):
            return []
        ends = (fleet.nodes[name] for name in self.cause.target.split("--") if name in fleet.nodes)
        return [
            end.name
            for end in ends
            if abs(end.oom.victims.get(TAILSCALE, math.inf) - self.since) <= _OOM_EXPLAINS_S
            and any(self.cause.path in fleet.paths_of(pair)[:1] for pair in self.pairs)
        ]

    def _in_use(self, carries: Callable[[tuple[str, str], str], bool]) -> set[Key]:
        return {each.key for each in self.bad() if each.key[0] == "link" and carries(*link_of(each.key[1]))}

    def review(self, carries: Callable[[tuple[str, str], str], bool], now: float) -> None:
        """Detect changes that no verdict reports: traffic that moved, and a title that is out of date."""
        states = {each.state for each in self.bad() if self.is_cause(each)}
        if not states or self.kept.called in states:
            self.called_at = now
        elif now - self.called_at >= _RENAME_S:
            self.kept.called, self.changed = "", True
        self.changed = self.changed or self.in_use != self._in_use(carries)

    def _call(self, bad: list[Trouble]) -> None:
        """Choose the state that the incident's title names.

        An announced incident keeps its name until the cause gets worse or the name stops being true. A one-way outage
        that turns out to affect both directions counts as worse.
        """
        kept, causes = self.kept, [trouble for trouble in bad if self.is_cause(trouble)]
        if causes:
            worst = max(causes, key=lambda each: (RANK.index(each.severity), badness(each.state)))
            graver = RANK.index(worst.severity) - RANK.index(kept.called_as)
            lost = worst.severity is Severity.CRITICAL and badness(worst.state) > badness(kept.called)
            untrue = all(each.grade != grade(each.key[0], kept.called) for each in causes)
            if not (kept.id and kept.called) or untrue or graver > 0 or (graver == 0 and lost):
                kept.called, kept.called_as = worst.state, worst.severity
            kept.most = max(kept.most, len(causes))

    def conclude(self) -> None:
        """Give an ended incident the title and explanation that it had at its worst."""
        kept = self.kept
        kept.title, kept.why = kept.peak_title or kept.title, kept.peak_why or kept.why
        kept.doubts, kept.called = kept.peak_doubts, kept.peak_called or kept.called
        self.changed = True

    def become(self, other: Incident) -> None:
        """Take over the ID and history of `other`, which operators already know, but keep this incident's cause."""
        ours, self.kept = self.kept, msgspec.structs.replace(other.kept, cause=self.kept.cause)
        self.kept.called, self.kept.called_as, self.kept.most = ours.called, ours.called_as, ours.most
        if ours.cause != other.cause:
            self.kept.peak = (0, 0, 0)
        self.kept.worst = max(ours.worst, self.kept.worst, key=RANK.index)
        other.kept = msgspec.structs.replace(other.kept, id=0)
        self.opened = min(self.opened, other.opened)
        self.moved |= other.moved
        self.changed = True

    def recur(self, past: Incident) -> None:
        """Reuse the ID, notes and latest timeline entries of an earlier load spike with the same cause."""
        kept, before = self.kept, past.kept
        kept.id, kept.reopened, kept.spike_causes = before.id, before.reopened + 1, before.spike_causes
        kept.timeline, kept.notes, kept.recurred = before.timeline[-_FIRST_STEPS:], before.notes, kept.reopened

    def narrow(self, cause: Cause) -> None:
        """Replace the cause with a narrower one, and forget the peak that was recorded for the wider cause."""
        self.kept.cause, self.former = cause, None
        self.kept.peak, self.kept.peak_title, self.kept.most = (0, 0, 0), "", 0
        self.changed = True

    def adopt_steps(self, other: Incident) -> None:
        """Take over the pending timeline steps of `other`, an incident that was never announced."""
        for key, steps in other._steps.items():
            self._steps.setdefault(key, []).extend(steps)
        self.kept.at = min(self.kept.at, other.kept.at)

    # --- operator actions --------------------------------------------------------------------------------------------

    def resolve(self, who: str, note: str, now: float, at: float) -> None:
        kept = self.kept
        kept.state, kept.resolved_by, kept.resolution, kept.resolved_as = "resolved", who, note, self._found()
        kept.ended_at, self.ended, self.joined = at, now, False
        self.event(Event.RESOLVED, at, who=who, detail=note)

    def reopen(self) -> None:
        kept = self.kept
        kept.state, kept.reopened, kept.ended_at, self.ended = "open", kept.reopened + 1, None, None
        kept.acknowledged_by, kept.acknowledged_at, kept.resolved_by, kept.resolution = "", None, "", ""

    def worse_than_resolved(self) -> bool:
        return bool(self.bad()) and (self.joined or RANK.index(self._found()) > RANK.index(self.kept.resolved_as))

    def _found(self) -> Severity:
        """Return the highest severity of the active troubles, whether or not they affect traffic."""
        return max((trouble.severity for trouble in self.bad()), key=RANK.index, default=Severity.OK)

    # --- timeline ----------------------------------------------------------------------------------------------------

    def step(self, kind: StepKind, what: str, subject: str, text: str, severity: Severity, at: float) -> None:
        """Queue a timeline step. Steps in one tick with the same `kind` and `what` may be combined into one entry."""
        step = IncidentStep(at=at, kind=kind, subject=subject, text=text, severity=severity)
        self._steps.setdefault((kind, what), []).append(step)
        self.changed = True

    def event(
        self,
        event: Event,
        at: float,
        severity: Severity = Severity.INFO,
        *,
        who: str = "",
        detail: str = "",
        duration_s: float = 0.0,
    ) -> None:
        kind: StepKind = "person" if event in (Event.ACKNOWLEDGED, Event.RESOLVED) else "incident"
        self.step(
            kind, event.name.lower(), self.cause.subject, timeline.event(event, who, detail, duration_s), severity, at
        )

    def told(self, trouble: Trouble, at: float) -> None:
        """Queue a timeline step for a trouble that is new or has changed state."""
        kind, subject = trouble.key
        reason = trouble.verdict.reason if trouble.verdict is not None else ""
        self.step("verdict", f"{kind} {trouble.state}", subject, f"{trouble.state}: {reason}", trouble.severity, at)

    def tell(self) -> None:
        """Append the queued steps to the timeline, combining large groups of similar steps."""
        for (_, what), steps in self._steps.items():
            first = steps[0]
            if len(steps) > _NAMED:
                text = timeline.grouped(what, steps)
                worst = max((step.severity for step in steps), key=RANK.index)
                steps = [msgspec.structs.replace(first, subject=self.cause.subject, text=text, severity=worst)]
            self.kept.timeline += steps
        self._steps.clear()
        if len(self.kept.timeline) > _MOST_STEPS:
            del self.kept.timeline[_FIRST_STEPS : _FIRST_STEPS + len(self.kept.timeline) - _MOST_STEPS]

    def write(self, text: str, who: str, at: float) -> None:
        self.kept.notes.append(NoteView(at=at, who=who, text=text))
        del self.kept.notes[:-_MOST_NOTES]
        self.changed = True

    # --- views -------------------------------------------------------------------------------------------------------

    def view(self, now: float) -> IncidentView:
        kept = self.kept
        shown = heapq.nsmallest(_MOST_TROUBLES, self.troubles.values(), key=self._order)
        return IncidentView(
            id=kept.id,
            at=kept.at,
            subject=kept.cause.subject,
            title=kept.title,
            severity=self.severity if kept.state == "open" else kept.worst,
            worst=kept.worst,
            state=kept.state,
            cause=kept.cause.view(kept.called),
            why=kept.why,
            doubts=kept.doubts,
            did=kept.did,
            duration_s=max((now if self.ended is None else self.ended) - self.opened, 0.0),
            lasted_s=max((now if self.ended is None else self.ended) - self.since, 0.0),
            ended_at=kept.ended_at,
            reopened=kept.reopened,
            acknowledged_by=kept.acknowledged_by,
            acknowledged_at=kept.acknowledged_at,
            resolved_by=kept.resolved_by,
            resolution=kept.resolution,
            merged_into=kept.merged_into,
            troubles=tuple(self._shown(trouble, now) for trouble in shown),
            troubles_total=len(self.troubles),
            causes_total=sum(map(self.is_cause, self.troubles.values())),
            quorum_lost=kept.state == "open" and self.lost_quorum() is not None,
            timeline=tuple(kept.timeline),
            notes=tuple(kept.notes),
        )

    def report(self, now: float) -> IncidentReport:
        bad = self.bad()
        # A node that is only cut off from the controller still answers probes, so it does not count as silent.
        silent = {each.key[1] for each in bad if each.key[0] == "liveness" and each.state != "cut off"}
        faults = {
            ":".join(each.key): Fault(
                *each.key,
                state=each.state,
                grade=_reported_grade(each),
                lingers=each.lingers,
                is_cause=self.is_cause(each),
                in_use=each.key in self.in_use,
                implied=bool(silent) and not silent.isdisjoint(each.nodes),
                began=each.began,
                facts=each.facts,
            )
            for each in bad
        }
        return IncidentReport(**msgspec.structs.asdict(self.view(now)), faults=faults, harmless=self.is_harmless)

    def brief(self, now: float) -> IncidentBrief:
        kept = self.kept
        return IncidentBrief(
            id=kept.id,
            title=kept.title,
            severity=self.severity,
            at=kept.at,
            age_s=max(now - self.opened, 0.0),
            cause=kept.cause.view(kept.called),
            did=kept.did,
            troubles=sum(trouble.over is None for trouble in self.troubles.values()),
            causes=self.causes,
            acknowledged_by=kept.acknowledged_by,
        )

    def _order(self, trouble: Trouble) -> tuple[bool, bool, int]:
        return (trouble.over is not None, not self.is_cause(trouble), -RANK.index(trouble.severity))

    def _shown(self, trouble: Trouble, now: float) -> TroubleView:
        return TroubleView(
            kind=trouble.key[0],
            subject=trouble.key[1],
            state=trouble.state,
            severity=trouble.severity,
            reason=trouble.verdict.reason if trouble.verdict is not None else timeline.NOT_REPORTED,
            since_s=max(now - trouble.began, 0.0),
            over=trouble.over is not None,
            is_cause=self.is_cause(trouble),
            because="" if self.is_cause(trouble) else trouble.because,
        )

    def _title(self, bad: list[Trouble], *, whole: bool = False) -> str:
        causes = list(filter(self.is_cause, self.troubles.values()))
        return text.title(self.cause, self.kept.called, self.kept.most, bad, causes, whole=whole)


def _reported_grade(trouble: Trouble) -> str:
    """Return what a notification states about the trouble. A channel gets an update when this changes."""
    parts = {trouble.grade, *trouble.problems}
    if isinstance(trouble.facts, QuorumFacts) and trouble.facts.finding_leads and trouble.state != "healthy":
        # Mark this case so that channels get an update when the quorum's state later replaces the finding in the title,
        # even if the state and severity stay the same.
        parts.add("finding-leads")
    return "+".join(sorted(parts))


def _severity(trouble: Trouble, in_use: set[Key], *, stopped: bool) -> Severity:
    """Return the severity that a trouble contributes to its incident.

    A link or stuck pair is critical only while traffic is being lost. A dead path that carries no traffic needs fixing
    but should not page anyone. `stopped` is true if an agent was stopped; its paths then answer no probes but still
    carry traffic.
    """
    kind = trouble.key[0]
    if trouble.severity is not Severity.CRITICAL or kind not in ("link", "stuck"):
        return trouble.severity
    lost = not stopped and (kind == "stuck" or trouble.key in in_use)
    return Severity.CRITICAL if lost else Severity.WARNING
