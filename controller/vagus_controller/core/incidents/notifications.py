"""Decides which channel is notified of which incident, and when. Each event sends one notice per channel.

| the incident | the channel | notice |
| --- | --- | --- |
| is open | subscribes to it and was not notified yet | began |
| is more severe than notified, or has a new loss | subscribes to it | worse |
| reopened, or the same loss happened again | was notified that it ended | back |
| has gained or lost a fault for some time | was notified of it | update |
| continues and is not acknowledged | was last notified `repeat_s` ago | lasts |
| has ended or was resolved | was notified of it | over, with its duration |

A loss is a lost etcd quorum, a dead node, traffic that cannot fail over, or the controller losing contact. Every loss
is notified, regardless of earlier notices. A lost quorum is sent at once to every channel that subscribes to quorum
incidents; other losses that happen together are sent together.

During quiet hours and maintenance windows a notice waits, and is dropped if it is out of date by then. A harmless load
spike is notified once (`spikes.py`).

Invariant: once the fleet is stable, the last notification about each subject is true. Each channel's record of an
incident therefore holds the faults that were reported, and any lasting difference from the current faults is sent.

A standby makes the same decisions as the leader and assumes that the leader sent them. It sends only what no other
controller can: its own troubles, and updates to incidents that it reported itself. After a takeover it sends the
notices of the last `_FORMER_S`. `_CONFIRM_S` later it confirms the open incidents, and sends a summary that closes
those that only its predecessor knew of.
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
from vagus_controller.core.failover.windows_text import quiet_hours
from vagus_controller.core.incidents import notifications_text as text
from vagus_controller.core.incidents.lifecycle import HOLD_MOST_S
from vagus_controller.core.incidents.report import Fault, IncidentReport, What
from vagus_controller.core.incidents.scopes import AT_ONCE_S, grade, link_of
from vagus_controller.core.incidents.spikes import Known, Spikes
from vagus_controller.models.names import same_name
from vagus_controller.models.records import CauseView, Severity

# After a takeover, notices younger than this are sent again, because the old leader may have died before sending them.
# A duplicate is better than a lost notice.
_FORMER_S: Final = 30.0
# Seconds to remember what a channel was sent about an ended incident, in case the incident reopens.
_REMEMBER_S: Final = 86_400.0
# A loss that recurs within this many seconds counts as the same loss.
_SAME_LOSS_S: Final = 30.0
# Seconds to delay a "worse" notice, so that pairs that fail one after another are reported together.
_MORE_S: Final = 5.0
_QUORUM: Final = ""
# Seconds that a change must last before an update is sent. `_NEW_S` applies to a new fault, and `_BETTER_S` to a
# recovery or a fault that is measured over minutes. `_BETTER_S` doubles with each update, up to `HOLD_MOST_S`, so that
# a flapping link ends up reported as bad.
_NEW_S: Final = 30.0
_BETTER_S: Final = 120.0
_CONFIRM_S: Final = 300.0
# The key in `_differs` which means that the incident is less severe than was notified.
_MILDER: Final = ""


class Notice(Struct, frozen=True, kw_only=True):
    """One notification for one channel.

    `incident` is 0 for a test or a summary. `quorum_lost` is true if this is the first notice of a lost etcd quorum.
    `at` is the Unix time, used to show a delivery delay. `cause`, `faults` (with their grades) and `recovered` repeat
    the content as structured data.
    """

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
    """What a channel was last sent about an incident. `at` is a monotonic time, and is saved as an age."""

    severity: Severity
    at: float
    over: bool = False
    # fault → its grade; None in state that was saved by release 0.2
    faults: dict[str, str] | None = None
    title: str = ""
    updates: int = 0
    # `ours` is true if this controller sent a notice about the incident. `unconfirmed` is true if the latest notice may
    # never have been sent.
    ours: bool = True
    unconfirmed: bool = False


class Saved(Struct, kw_only=True):
    """The notification state that is saved across restarts.

    `told` holds (channel, incident ID, what was sent). `quorum` maps each notified loss (see `_loss`) to the seconds
    since it was last seen. `ended` holds the incidents whose recovery notice is still delayed. The other fields mirror
    attributes of `Notices`.
    """

    told: list[tuple[str, int, _Told]] = []
    quorum: dict[str, float] = {}
    ended: list[IncidentReport] = []
    assumed: list[tuple[float, Notice]] = []
    summaries: list[str] = []
    epoch: int | None = None
    spikes: list[Known] = []


class Notices:
    """Turns incident changes into notices for each channel. `site_of` returns a node's site."""

    def __init__(
        self, settings: config.Notify, windows: Windows, site_of: Callable[[str], str], fleet: str, url: str
    ) -> None:
        self.reconfigure(settings)
        self._windows = windows
        self._site_of = site_of
        self._fleet = fleet
        self._url = url.rstrip("/")
        # The open incidents, and ended ones whose recovery has not been notified yet.
        self._known: dict[int, IncidentReport] = {}
        self._told: dict[tuple[str, int], _Told] = {}
        # When each notified loss (see `_loss`) was last seen in any incident.
        self._lost: dict[str, float] = {}
        # (channel, incident) → the time since which the incident has been worse than notified
        self._worse: dict[tuple[str, int], float] = {}
        # (channel, incident) → each fault that differs from what was notified → the time since which it differs
        self._differs: dict[tuple[str, int], dict[str, float]] = {}
        # active fault → the ID of its incident
        self._lasting: dict[str, int] = {}
        # Recent notices that this standby assumes the leader has sent, with their times.
        self._assumed: dict[tuple[str, int], tuple[float, Notice]] = {}
        # channel → the time at which its summary is due
        self._summaries: dict[str, float] = {}
        self._spikes = Spikes()
        self._leads_since = math.inf
        # The last epoch in which this controller led; None if unknown.
        self.epoch: int | None = 0

    def reconfigure(self, settings: config.Notify) -> None:
        """Apply new channel settings. A new channel is notified of the open incidents that it subscribes to."""
        self._channels = settings.channel
        self._quiet = {
            each.name: Windows(tuple(config.Window(at=at, reason=text.QUIET_HOURS) for at in each.quiet))
            for each in settings.channel
        }

    def tick(
        self, changed: Iterable[IncidentReport], now: float, wall: float | None, *, leads: bool, epoch: int = 0
    ) -> list[Notice]:
        """Return the notices to send now.

        `wall` is the Unix time, used only for quiet hours, maintenance windows and display.
        """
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
        # Send the most serious notice first, in case the recipient reads only one.
        return sorted(notices, key=lambda each: (each.what == "over", not each.quorum_lost, -RANK.index(each.severity)))

    def dropped(self, notice: Notice, now: float) -> None:
        """Record that a notice was dropped because its channel's queue was full, and schedule a summary."""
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
        """Return a description of the channel's current quiet hours, or "" outside quiet hours."""
        return quiet_hours(self._quiet[channel].over("", "", wall))

    def _follow_losses(self, now: float) -> None:
        lost = {loss for view in self._known.values() for loss in _losses(view)}
        for channel in self._channels:
            self._lost |= {_loss(channel.name, loss): now for loss in lost if self._knows(channel.name, loss, now)}

    def _knows(self, channel: str, loss: str, now: float) -> bool:
        at = self._lost.get(_loss(channel, loss))
        return at is not None and now - at <= _SAME_LOSS_S

    # --- choosing notices --------------------------------------------------------------------------------------------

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
        """Record the incident's current state as notified, and return the notice if this controller must send it."""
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
        """Return whether the fault should stay on the channel's list of active faults.

        When an incident closes, its fault stays only if another incident has also reported it to the channel.
        """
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
            # A "worse" notice is due in a few seconds and will include these changes.
            return None
        if self._is_outdated(channel.name, view, told, now, wanted=wanted):
            return "update"
        if not (wanted and view.faults) or view.acknowledged_by:
            return None
        confirms = told.unconfirmed and now - max(told.at, self._leads_since) >= _CONFIRM_S
        return "lasts" if confirms or 0 < channel.repeat_s <= now - told.at else None

    def _is_outdated(self, channel: str, view: IncidentReport, told: _Told, now: float, *, wanted: bool) -> bool:
        """Return whether the incident has differed from the channel's last notice for long enough to send an update."""
        before = self._differs.pop((channel, view.id), {})
        if told.faults is None:
            told.faults = _reported(view)
        if not any(fault.is_cause for fault in view.faults.values()):
            # The cause has ended, so the incident is about to close and release its remaining troubles.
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
        # Wait longer for a harmless load spike, because its nodes start and finish one by one.
        due = min(since[key] + (HOLD_MOST_S if view.harmless else wait) for key, wait in waits.items())
        # Delay the update while faults are still appearing or recovering, so that one update covers them all.
        return now >= max(due, min(max(since.values()) + _NEW_S, due + _BETTER_S))

    def _is_worse(self, channel: str, view: IncidentReport, told: _Told, now: float) -> What | None:
        lost = [loss for loss in _losses(view) if not self._knows(channel, loss, now)]
        if view.acknowledged_by:
            # After an acknowledgement, do not repeat a flapping node. Lost quorum or traffic is notified every time.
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
            # A lost quorum affects every site, whichever node caused it.
            return True
        sites = self._sites(view)
        return not channel.sites or not sites or any(same_name(a, b) for a in sites for b in channel.sites)

    def _sites(self, view: IncidentReport) -> set[str]:
        """Return the sites that the incident concerns. An empty set means the whole fleet."""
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
        """Return whether a maintenance window covers the incident's subject, or any node involved."""
        if view.quorum_lost:
            # Only a fleet-wide maintenance window silences a lost quorum.
            return bool(self._windows.over("", "", wall))
        ends = [(node, self._site_of(node)) for node in self._nodes(view)]
        site = view.cause.target if view.cause.scope == "site" else ""
        return any(self._windows.over(*end, wall) for end in ends or [("", site)])

    # --- takeovers and cleanup ---------------------------------------------------------------------------------------

    def _lead(self, epoch: int, now: float) -> list[Notice]:
        """Return the recent notices that the previous leader may not have sent before it died."""
        if self.epoch is not None and epoch > self.epoch + 1:
            # Another controller has led in between, or this controller's saved state was lost.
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
        """Transfer the notification records of a merged incident to the incident that absorbed it."""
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

    # --- saving and restoring state ----------------------------------------------------------------------------------

    def saved(self, now: float, *, final: bool = True) -> Saved:
        """Return the notification state to save.

        If `final` is false, more notices may be sent afterwards. A controller that starts from such a state, after a
        crash or from a backup, therefore sends every channel a summary.
        """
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
        """Restore saved notification state. `known` holds the restored open and recently ended incidents."""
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
    """Return the faults that a notification about the incident lists, with their grades."""
    return {key: fault.grade for key, fault in view.faults.items() if view.state == "open" and not fault.implied}


def _is_covered(fault: Fault, view: IncidentReport, told: _Told, now: float) -> bool:
    """Return whether a recent notice's title already covers this link fault.

    The last links of a failed network are often detected late, and need no update of their own.
    """
    recent = not told.updates and now - told.at <= AT_ONCE_S and told.title == view.title
    return recent and fault.kind == "link" and fault.is_cause and fault.grade == grade("link", view.cause.state)


def _losses(view: IncidentReport) -> list[str]:
    """Return the incident's current losses: `_QUORUM`, node names, pair names ("a--b") or the controller."""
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
    """Return the etcd alarms that stop writes and the OOM-killed members. These are too urgent for a normal update."""
    return [
        f"etcd:{lost}"
        for fault in view.faults.values()
        if isinstance(fault.facts, QuorumFacts)
        for lost in (*fault.facts.write_alarms, *fault.facts.oom_killed)
    ]


def _loss(channel: str, loss: str) -> str:
    """Return the key that records a loss for a channel. For a lost quorum, the key is just the channel's name."""
    return f"{channel}\n{loss}" if loss else channel
