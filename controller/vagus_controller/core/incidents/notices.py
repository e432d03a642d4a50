"""Which incident is told to whom, when, and in which words: one event, one notice on each channel.

| an incident | and the channel | then it is told |
| --- | --- | --- |
| is open | gets such, and was told nothing of it | that it began |
| is worse than was told, or has lost more | gets such | that it is worse |
| came back, or what it had lost is lost again | was told that it was over | that it is back |
| has gained or lost a fault, and stays so | was told of it | an update |
| lasts, and nobody has acknowledged it | was told `repeat_s` ago | that it lasts |
| is over or resolved | was told of it | that, and how long it took |

Lost are etcd's quorum, a node, traffic that cannot fail over, and the controller's view: each loss is told, whatever
was told before; quorum's at once and to whoever gets what is about quorum, the others with what is lost together.

In quiet hours and maintenance a notice waits, and is left out when it is not true any more by then. A harmless
load spike is notified once (`spikes.py`).

Invariant: once the fleet is calm, the last notification about each subject is true. So each channel's record of an
incident holds the faults that were reported, and any lasting difference from the present ones is sent.

A standby decides like the leader, and assumes that the leader sent the result. It sends only what no other can: its own
troubles, and what becomes of incidents that it reported itself. After a takeover it sends what it decided in the last
`_FORMER_S`; `_CONFIRM_S` later it confirms what is still open, and a summary ends what only its predecessor knew of.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from typing import Final

import msgspec
from msgspec import Struct

from vagus_controller import config
from vagus_controller.core.detect.verdict import RANK, QuorumFacts
from vagus_controller.core.failover.windows import Windows
from vagus_controller.core.incidents.lifecycle import HOLD_MOST_S
from vagus_controller.core.incidents.report import Fault, IncidentReport, What
from vagus_controller.core.incidents.scopes import AT_ONCE_S, grade, link_of
from vagus_controller.core.incidents.spikes import Known, Spikes
from vagus_controller.names import same_name
from vagus_controller.records import CauseView, Severity
from vagus_controller.text import notifications as text
from vagus_controller.text.windows import quiet_hours

# A leader that dies within this of an incident may not have told it: rather twice than never.
_FORMER_S: Final = 30.0
# What was told of an incident that is over is known for so long, in case it comes back.
_REMEMBER_S: Final = 86_400.0
# What is lost again within this was not back.
_SAME_LOSS_S: Final = 30.0
# So long what is worse may become more, as pairs lose their paths one after the other.
_MORE_S: Final = 5.0
_QUORUM: Final = ""
# How long a difference has to last for an update: a new fault; a recovery, or a fault that is measured over minutes.
# The second doubles with each update, up to `HOLD_MOST_S`, so that a flapping link ends up reported as bad.
_NEW_S: Final = 30.0
_BETTER_S: Final = 120.0
_CONFIRM_S: Final = 300.0
# Among the differences: the incident is less severe than reported.
_MILDER: Final = ""


class Notice(Struct, frozen=True, kw_only=True):
    """`incident` 0: a test or a summary. `quorum_lost`: it tells of a loss of etcd's quorum that was not told before.
    `at`: wall-clock epoch seconds, to show its delay. `cause`, `faults` (with their grades) and `recovered`: what it
    states, as facts."""

    channel: str
    incident: int
    what: What
    severity: Severity
    title: str
    text: str
    quorum_lost: bool = False
    at: float | None = None
    cause: CauseView | None = None
    faults: dict[str, str] = {}
    recovered: tuple[str, ...] = ()


class _Told(Struct, kw_only=True):
    """What a channel knows of an incident. Monotonic; saved as ages."""

    severity: Severity
    at: float
    over: bool = False
    # fault → its grade; None: saved by release 0.2
    faults: dict[str, str] | None = None
    title: str = ""
    updates: int = 0
    # whether this controller has sent any of it, and whether the latest notice may never have gone out
    ours: bool = True
    unconfirmed: bool = False


class Saved(Struct, kw_only=True):
    """`told`: (channel, incident, what it was told); `quorum`: what each channel knows to be lost (`_loss`), and how
    long ago that was so; `ended`: incidents whose recovery is held back. The others: see `Notices`."""

    told: list[tuple[str, int, _Told]] = []
    quorum: dict[str, float] = {}
    ended: list[IncidentReport] = []
    assumed: list[tuple[float, Notice]] = []
    summaries: list[str] = []
    epoch: int | None = None
    spikes: list[Known] = []


class Notices:
    """`site_of`: a node's site."""

    def __init__(
        self, settings: config.Notify, windows: Windows, site_of: Callable[[str], str], fleet: str, url: str
    ) -> None:
        self.reconfigure(settings)
        self._windows = windows
        self._site_of = site_of
        self._fleet = fleet
        self._url = url.rstrip("/")
        # those that are open, and those that are over and not yet told to be
        self._known: dict[int, IncidentReport] = {}
        self._told: dict[tuple[str, int], _Told] = {}
        # when each loss that a channel was told of (`_loss`) was last so, whatever incident that was in
        self._lost: dict[str, float] = {}
        # (channel, incident) → since when it is worse than was told
        self._worse: dict[tuple[str, int], float] = {}
        # (channel, incident) → the faults that are not as reported, and since when
        self._differs: dict[tuple[str, int], dict[str, float]] = {}
        # every fault that lasts → its incident
        self._lasting: dict[str, int] = {}
        # what the leader should have sent lately, and when
        self._assumed: dict[tuple[str, int], tuple[float, Notice]] = {}
        # channel → when its summary is due
        self._summaries: dict[str, float] = {}
        self._spikes = Spikes()
        self._leads_since = math.inf
        # the last one under which we led; None: not known
        self.epoch: int | None = 0

    def reconfigure(self, settings: config.Notify) -> None:
        """Other channels from now on. One that is new hears of what is open, as far as it is for it."""
        self._channels = settings.channel
        self._quiet = {
            each.name: Windows(tuple(config.Window(at=at, reason=text.QUIET_HOURS) for at in each.quiet))
            for each in settings.channel
        }

    def tick(
        self, changed: Iterable[IncidentReport], now: float, wall: float | None, *, leads: bool, epoch: int = 0
    ) -> list[Notice]:
        """What is to be told now. `wall`: epoch seconds, for quiet hours, maintenance and display alone."""
        self._take(list(changed))
        self._follow_losses(now)
        self._leads_since = min(self._leads_since, now) if leads else math.inf
        notices = self._lead(epoch, now) if leads else []
        notices += [
            notice
            for view in self._known.values()
            for channel in self._channels
            if (notice := self._decide(channel, view, now, wall)) is not None
        ]
        if leads and not notices:
            notices = self._summarise(now, wall)
        self._forget(now)
        notices = list({(each.channel, each.incident): each for each in notices}.values())
        # The worst first, for whoever reads only one.
        return sorted(notices, key=lambda each: (each.what == "over", not each.quorum_lost, -RANK.index(each.severity)))

    def dropped(self, notice: Notice, now: float) -> None:
        """Its channel's queue was full."""
        self._summaries[notice.channel] = now + _CONFIRM_S
        if told := self._told.get((notice.channel, notice.incident)):
            told.unconfirmed, told.at = True, now

    def _take(self, changed: list[IncidentReport]) -> None:
        merged = {view.id: view.merged_into for view in changed if view.state == "merged"}
        self._known |= {view.id: view for view in changed}
        for number, into in merged.items():
            while into in merged:
                into = merged[into]
            self._merge(number, into)
        if changed:
            self._lasting = {
                key: view.id for view in self._known.values() if view.state == "open" for key in view.faults
            }

    def silence(self, channel: str, wall: float | None) -> str:
        """The quiet hours that the channel is in, in words; "" when it is in none."""
        return quiet_hours(self._quiet[channel].over("", "", wall))

    def _follow_losses(self, now: float) -> None:
        lost = {loss for view in self._known.values() for loss in _losses(view)}
        for channel in self._channels:
            self._lost |= {_loss(channel.name, loss): now for loss in lost if self._knows(channel.name, loss, now)}

    def _knows(self, channel: str, loss: str, now: float) -> bool:
        at = self._lost.get(_loss(channel, loss))
        return at is not None and now - at <= _SAME_LOSS_S

    # --- deciding ------------------------------------------------------------------------------------------------

    def _decide(self, channel: config.Channel, view: IncidentReport, now: float, wall: float | None) -> Notice | None:
        told = self._told.get((channel.name, view.id))
        if view.cause.kind == "load" and view.state == "open":
            notified = told is not None and not told.over
            routine = not notified and self._spikes.is_routine(channel.name, view, now)
            if notified or routine:
                self._spikes.observe(channel.name, view, now, notified=notified)
            if routine:
                return None
        what = self._due(channel, view, told, now)
        if what is None:
            return None
        severity = told.severity if what in ("over", "update") and told is not None else view.severity
        if severity not in channel.quiet_severities and self.silence(channel.name, wall):
            return None
        if self._in_maintenance(view, wall):
            return None
        return self._notify(channel, view, what, now, wall)

    def _notify(
        self, channel: config.Channel, view: IncidentReport, what: What, now: float, wall: float | None
    ) -> Notice | None:
        """Record that the channel knows the incident as it is now; the notice, if it is ours to send."""
        key = (channel.name, view.id)
        told = self._told.setdefault(key, _Told(severity=view.severity, at=now, over=True, ours=False))
        before, faults = told.faults or {}, _reported(view)
        new = [] if told.over else [view.faults[each] for each in faults if before.get(each) != faults[each]]
        recovered = [each for each in before if not self._lasts(channel.name, each, closing=what == "over")]
        loss = view.quorum_lost and not self._knows(channel.name, _QUORUM, now)
        self._lost |= {_loss(channel.name, each): now for each in _losses(view)}
        self._worse.pop(key, None)
        self._differs.pop(key, None)
        told.severity, told.at, told.over, told.title = view.severity, now, what == "over", view.title
        told.faults = {} if told.over else before | faults
        told.updates = 0 if told.over else told.updates + (what == "update")
        for (name, _), other in self._told.items():
            if name == channel.name and other.faults:
                for each in recovered:
                    other.faults.pop(each, None)
        if not channel.recovery and (what == "over" or (what == "update" and not new)):
            return None
        title, body = text.describe(view, what, new, recovered, self._url)
        notice = Notice(
            channel=channel.name,
            incident=view.id,
            what=what,
            severity=Severity.OK if what == "over" else view.severity,
            title=f"[{self._fleet}] {title}",
            text=body,
            quorum_lost=loss,
            at=wall,
            cause=view.cause,
            faults=faults,
            recovered=tuple(recovered),
        )
        local = any(each.kind in ("controller", "store") for each in view.troubles)
        if self._leads_since <= now or local or (told.ours and what != "lasts"):
            told.ours, told.unconfirmed = True, False
            self._assumed.pop(key, None)
            return notice
        told.unconfirmed = True
        self._assumed[key] = (now, notice)
        return None

    def _lasts(self, channel: str, fault: str, *, closing: bool) -> bool:
        """When an incident closes, its fault stays reported only if another incident has reported it too."""
        if fault not in self._lasting or not closing:
            return fault in self._lasting
        other = self._told.get((channel, self._lasting[fault]))
        return other is not None and fault in (other.faults or ())

    def _due(self, channel: config.Channel, view: IncidentReport, told: _Told | None, now: float) -> What | None:
        if view.state != "open":
            return "over" if told is not None and not told.over else None
        wanted = view.severity in channel.severities and self._routed(channel, view)
        if told is None:
            return "began" if wanted else None
        if told.over:
            return "back" if wanted else None
        if wanted and (worse := self._is_worse(channel.name, view, told, now)):
            return worse
        if wanted and (channel.name, view.id) in self._worse:
            # That notice is due in seconds, and will say it all.
            return None
        if self._is_outdated(channel.name, view, told, now, wanted=wanted):
            return "update"
        if not (wanted and view.faults) or view.acknowledged_by:
            return None
        confirms = told.unconfirmed and now - max(told.at, self._leads_since) >= _CONFIRM_S
        return "lasts" if confirms or 0 < channel.repeat_s <= now - told.at else None

    def _is_outdated(self, channel: str, view: IncidentReport, told: _Told, now: float, *, wanted: bool) -> bool:
        """Whether the incident has differed for long enough from what the channel knows."""
        before = self._differs.pop((channel, view.id), {})
        if told.faults is None:
            told.faults = _reported(view)
        if not any(fault.is_cause for fault in view.faults.values()):
            # It is about to close, and to release what is left.
            return False
        slow = min(_BETTER_S * 2.0 ** min(told.updates, 10), HOLD_MOST_S)
        waits = dict.fromkeys(told.faults.keys() - self._lasting.keys(), slow)
        if RANK.index(view.severity) < RANK.index(told.severity):
            waits[_MILDER] = slow
        for key, fault in view.faults.items():
            known = told.faults.get(key)
            if known == fault.grade or fault.implied or (known is None and not wanted):
                continue
            if known is None and _is_covered(fault, view, told, now):
                told.faults[key] = fault.grade
            else:
                urgent = known in (None, "impaired") or (known != "lost" and not told.updates)
                waits[key] = _NEW_S if urgent and not fault.lingers else slow
        if not waits:
            return False
        since = self._differs[channel, view.id] = {key: before.get(key, now) for key in waits}
        # The nodes of a harmless spike begin and finish one by one.
        due = min(since[key] + (HOLD_MOST_S if view.harmless else wait) for key, wait in waits.items())
        # What is still spreading or healing goes into one update.
        return now >= max(due, min(max(since.values()) + _NEW_S, due + _BETTER_S))

    def _is_worse(self, channel: str, view: IncidentReport, told: _Told, now: float) -> What | None:
        lost = [loss for loss in _losses(view) if not self._knows(channel, loss, now)]
        if view.acknowledged_by:
            # Somebody knows of the node that comes and goes; quorum and traffic are told each time.
            lost = [loss for loss in lost if loss == _QUORUM or "--" in loss or _loss(channel, loss) not in self._lost]
        graver = RANK.index(view.severity) > RANK.index(told.severity)
        if not (lost or graver):
            self._worse.pop((channel, view.id), None)
            return None
        since = self._worse.setdefault((channel, view.id), now)
        if _QUORUM not in lost and (now - since < _MORE_S or (not graver and now - told.at < _SAME_LOSS_S)):
            return None
        again = not graver and all(_loss(channel, loss) in self._lost for loss in lost)
        return "back" if again else "worse"

    def _routed(self, channel: config.Channel, view: IncidentReport) -> bool:
        if channel.kinds and view.cause.kind not in channel.kinds:
            return (view.quorum_lost or bool(_etcd_losses(view))) and "quorum" in channel.kinds
        if view.quorum_lost:
            # It is the whole fleet's, whatever node it comes of.
            return True
        sites = self._sites(view)
        return not channel.sites or not sites or any(same_name(a, b) for a in sites for b in channel.sites)

    def _sites(self, view: IncidentReport) -> set[str]:
        """The sites that it is about; none: the whole fleet."""
        cause = view.cause
        if cause.scope == "site":
            return {cause.target}
        return {self._site_of(node) for node in self._nodes(view)}

    def _nodes(self, view: IncidentReport) -> list[str]:
        scope, target = view.cause.scope, view.cause.target
        if scope in ("sites", "apart"):
            return sorted({node for each in view.troubles if each.is_cause for node in link_of(each.subject)[0]})
        return target.split("--") if scope == "pair" else [target] if scope == "node" else []

    def _in_maintenance(self, view: IncidentReport, wall: float | None) -> bool:
        """Whether a maintenance window covers what it is about, or one end of it."""
        if view.quorum_lost:
            # That of a node is no maintenance of the quorum.
            return bool(self._windows.over("", "", wall))
        ends = [(node, self._site_of(node)) for node in self._nodes(view)]
        site = view.cause.target if view.cause.scope == "site" else ""
        return any(self._windows.over(*end, wall) for end in ends or [("", site)])

    # --- other leaders, and what is past -------------------------------------------------------------------------

    def _lead(self, epoch: int, now: float) -> list[Notice]:
        """What the leader before us may not have lived to send."""
        if self.epoch is not None and epoch > self.epoch + 1:
            # Another controller has led in between, or we have lost our records.
            self._summaries = {channel.name: now + _CONFIRM_S for channel in self._channels}
            for each in self._told.values():
                each.unconfirmed = True
        self.epoch = epoch
        assumed, self._assumed = self._assumed, {}
        for key in assumed.keys() & self._told.keys():
            self._told[key].ours, self._told[key].unconfirmed = True, False
        return [notice for _, notice in assumed.values()]

    def _summarise(self, now: float, wall: float | None) -> list[Notice]:
        notices = []
        for channel in self._channels:
            if now < self._summaries.get(channel.name, math.inf) or self.silence(channel.name, wall):
                continue
            lasting = [view for view in self._known.values() if view.state == "open"]
            if self._windows.over("", "", wall) or any(view.cause.kind == "controller" for view in lasting):
                break
            del self._summaries[channel.name]
            if channel.recovery:
                lasting = [view for view in lasting if self._routed(channel, view)]
                title, body = text.summary(lasting, self._url)
                faults = {key: each for view in lasting for key, each in _reported(view).items()}
                notices.append(
                    Notice(
                        channel=channel.name,
                        incident=0,
                        what="summary",
                        severity=Severity.INFO,
                        title=f"[{self._fleet}] {title}",
                        text=body,
                        at=wall,
                        faults=faults,
                    )
                )
        return notices

    def _merge(self, number: int, into: int | None) -> None:
        """Who was told of it has been told of what it is part of."""
        del self._known[number]
        for channel in self._channels:
            self._assumed.pop((channel.name, number), None)
            told = self._told.pop((channel.name, number), None)
            if told is None or told.over or into is None:
                continue
            other = self._told.get((channel.name, into))
            if other is None or other.over:
                self._told[channel.name, into] = told
            else:
                other.faults = (told.faults or {}) | (other.faults or {})
                other.ours, other.unconfirmed = other.ours or told.ours, other.unconfirmed or told.unconfirmed

    def _forget(self, now: float) -> None:
        over = [view.id for view in self._known.values() if view.state != "open"]
        for each in over:
            lasting = [told for channel in self._channels if (told := self._told.get((channel.name, each))) is not None]
            if all(told.over for told in lasting):
                del self._known[each]
        self._told = {
            key: told for key, told in self._told.items() if key[1] in self._known or now - told.at < _REMEMBER_S
        }
        self._assumed = {key: each for key, each in self._assumed.items() if now - each[0] < _FORMER_S}
        self._differs = {key: each for key, each in self._differs.items() if key[1] in self._known}
        self._worse = {key: since for key, since in self._worse.items() if key[1] in self._known}
        self._lost = {loss: at for loss, at in self._lost.items() if now - at < _REMEMBER_S}

    # --- what survives -------------------------------------------------------------------------------------------

    def saved(self, now: float, *, final: bool = True) -> Saved:
        """Unless it is `final`, more may be sent after it. Whoever starts from it, after a crash or from a backup,
        therefore owes every channel a summary."""
        told = [
            (channel, incident, msgspec.structs.replace(told, at=now - told.at))
            for (channel, incident), told in self._told.items()
        ]
        lost = {loss: now - at for loss, at in self._lost.items()}
        return Saved(
            told=told,
            quorum=lost,
            ended=[
                msgspec.structs.replace(view, faults={}, timeline=(), notes=())
                for view in self._known.values()
                if view.state != "open"
            ],
            assumed=[(now - at, notice) for at, notice in self._assumed.values()],
            summaries=[each.name for each in self._channels if not final or each.name in self._summaries],
            epoch=self.epoch,
            spikes=self._spikes.saved(now),
        )

    def restore(self, before: Saved, known: Iterable[IncidentReport], now: float) -> None:
        """`known`: the incidents that are open, or have ended lately, as they were restored."""
        names = {channel.name for channel in self._channels}
        self._told = {
            (channel, incident): msgspec.structs.replace(told, at=now - told.at)
            for channel, incident, told in before.told
            if channel in names
        }
        self._lost = {loss: now - age for loss, age in before.quorum.items()}
        self._assumed = {(each.channel, each.incident): (now - age, each) for age, each in before.assumed}
        self._summaries = dict.fromkeys(names.intersection(before.summaries), now + _CONFIRM_S)
        self._spikes, self.epoch = Spikes(before.spikes, now), before.epoch
        self._take([*before.ended, *(view for view in known if view.state != "merged")])


def _reported(view: IncidentReport) -> dict[str, str]:
    """The faults that a notification states, with their grades."""
    return {key: fault.grade for key, fault in view.faults.items() if view.state == "open" and not fault.implied}


def _is_covered(fault: Fault, view: IncidentReport, told: _Told, now: float) -> bool:
    """Whether a recent title already said it: the last links of a dead network are found late."""
    recent = not told.updates and now - told.at <= AT_ONCE_S and told.title == view.title
    return recent and fault.kind == "link" and fault.is_cause and fault.grade == grade("link", view.cause.state)


def _losses(view: IncidentReport) -> list[str]:
    """What is lost now: `_QUORUM`, nodes, pairs "a--b", the controller."""
    if view.state != "open":
        return []
    kinds = ("liveness", "controller", *(["stuck"] if view.cause.kind != "liveness" else []))
    lost = [
        each.subject
        for each in view.troubles
        if each.kind in kinds and each.severity is Severity.CRITICAL and not each.over
    ]
    return [*([_QUORUM] if view.quorum_lost else []), *lost, *_etcd_losses(view)]


def _etcd_losses(view: IncidentReport) -> list[str]:
    """Return the alarms that stop writes and the members killed for memory. They are too urgent for an update."""
    return [
        f"etcd:{lost}"
        for fault in view.faults.values()
        if isinstance(fault.facts, QuorumFacts)
        for lost in (*fault.facts.write_alarms, *fault.facts.oom_killed)
    ]


def _loss(channel: str, loss: str) -> str:
    """The name under which a channel's knowledge of it is kept; of quorum, as ever, the channel's."""
    return f"{channel}\n{loss}" if loss else channel
