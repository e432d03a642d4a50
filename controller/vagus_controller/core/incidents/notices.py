"""Which incident is told to whom, when, and in which words: one event, one notice on each channel.

| an incident | and the channel | then it is told |
| --- | --- | --- |
| is open | gets such, and was told nothing of it | that it began |
| is worse than was told, or has lost more | gets such | that it is worse |
| came back, or what it had lost is lost again | was told that it was over | that it is back |
| lasts, and nobody has acknowledged it | was told `repeat_s` ago | that it lasts |
| is over or resolved | was told of it | that, and how long it took |

Lost are etcd's quorum, a node, traffic that cannot fail over, and the controller's view: each loss is told, whatever
was told before; quorum's at once and to whoever gets what is about quorum, the others with what is lost together.

In quiet hours and maintenance a notice waits, and is left out when it is not true any more by then. What was told while
another controller led is that one's: of an incident older than `_FORMER_S` we take it that it was told.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, Literal

import msgspec
from msgspec import Struct

from vagus_controller import config
from vagus_controller.core.detect.verdict import RANK
from vagus_controller.core.failover.windows import Windows
from vagus_controller.core.incidents import remedies
from vagus_controller.core.incidents.scopes import link_of
from vagus_controller.durations import seconds
from vagus_controller.names import same_name
from vagus_controller.records import IncidentView, Severity
from vagus_controller.text.windows import quiet_hours

What = Literal["began", "worse", "back", "lasts", "over"]

# A leader that dies within this of an incident may not have told it: rather twice than never.
_FORMER_S: Final = 30.0
# What was told of an incident that is over is known for so long, in case it comes back.
_REMEMBER_S: Final = 86_400.0
# What is lost again within this was not back.
_SAME_LOSS_S: Final = 30.0
# So long what is worse may become more, as pairs lose their paths one after the other.
_MORE_S: Final = 5.0
_QUORUM: Final = ""
_LABEL: Final = {"worse": "worse, ", "back": "again, ", "lasts": "still ", "began": "", "over": ""}


class Notice(Struct, frozen=True, kw_only=True):
    """`incident` 0: a test. `quorum_lost`: it tells of a loss of etcd's quorum that was not told before."""

    channel: str
    incident: int
    what: What
    severity: Severity
    title: str
    text: str
    quorum_lost: bool = False


class _Told(Struct, kw_only=True):
    """What a channel knows of an incident. Monotonic; saved as ages."""

    severity: Severity
    at: float
    over: bool = False


class Saved(Struct, kw_only=True):
    """(channel, incident, what it was told); the incidents that were news while we led; `quorum`: what each channel
    knows to be lost (`_loss`), and how long ago that was so."""

    told: list[tuple[str, int, _Told]] = []
    ours: list[int] = []
    quorum: dict[str, float] = {}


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
        self._known: dict[int, IncidentView] = {}
        self._since: dict[int, float] = {}
        self._ours: set[int] = set()
        self._told: dict[tuple[str, int], _Told] = {}
        # when each loss that a channel was told of (`_loss`) was last so, whatever incident that was in
        self._lost: dict[str, float] = {}
        # what is lost now, and since when
        self._losses: dict[str, float] = {}
        # (channel, incident) → since when it is worse than was told
        self._worse: dict[tuple[str, int], float] = {}
        self._leads = False

    def reconfigure(self, settings: config.Notify) -> None:
        """Other channels from now on. One that is new hears of what is open, as far as it is for it."""
        self._channels = settings.channel
        self._quiet = {
            each.name: Windows(tuple(config.Window(at=at, reason="quiet hours") for at in each.quiet))
            for each in settings.channel
        }

    def tick(self, changed: Iterable[IncidentView], now: float, wall: float | None, *, leads: bool) -> list[Notice]:
        """What is to be told now. `wall`: epoch seconds, for quiet hours and maintenance alone."""
        for view in changed:
            if view.state == "merged":
                self._merge(view)
                continue
            self._known[view.id] = view
            self._since.setdefault(view.id, now)
            if leads:
                self._ours.add(view.id)
        self._follow_losses(now)
        if not leads:
            self._leads = False
            self._forget(now)
            return []
        if not self._leads:
            self._leads = True
            self._take_over(now)
        notices = [
            notice
            for view in self._known.values()
            for channel in self._channels
            if (notice := self._decide(channel, view, now, wall)) is not None
        ]
        self._forget(now)
        # The worst first, for whoever reads only one.
        return sorted(notices, key=lambda each: (each.what == "over", not each.quorum_lost, -RANK.index(each.severity)))

    def silence(self, channel: str, wall: float | None) -> str:
        """The quiet hours that the channel is in, in words; "" when it is in none."""
        return quiet_hours(self._quiet[channel].over("", "", wall))

    def _follow_losses(self, now: float) -> None:
        lost = {loss for view in self._known.values() for loss in _losses(view)}
        self._losses = {loss: self._losses.get(loss, now) for loss in lost}
        for channel in self._channels:
            self._lost |= {_loss(channel.name, loss): now for loss in lost if self._knows(channel.name, loss, now)}

    def _knows(self, channel: str, loss: str, now: float) -> bool:
        at = self._lost.get(_loss(channel, loss))
        return at is not None and now - at <= _SAME_LOSS_S

    # --- deciding ------------------------------------------------------------------------------------------------

    def _decide(self, channel: config.Channel, view: IncidentView, now: float, wall: float | None) -> Notice | None:
        told = self._told.get((channel.name, view.id))
        what = self._due(channel, view, told, now)
        if what is None:
            return None
        severity = told.severity if what == "over" and told is not None else view.severity
        if severity not in channel.quiet_severities and self.silence(channel.name, wall):
            return None
        if self._in_maintenance(view, wall):
            return None
        new = told is None or what == "back"
        worst = view.severity if new or told is None else max(view.severity, told.severity, key=RANK.index)
        loss = view.quorum_lost and not self._knows(channel.name, _QUORUM, now)
        self._lost |= {_loss(channel.name, each): now for each in _losses(view)}
        self._worse.pop((channel.name, view.id), None)
        self._told[channel.name, view.id] = _Told(severity=worst, at=now, over=what == "over")
        if what == "over" and not channel.recovery:
            return None
        return self._words(channel.name, view, what, loss=loss)

    def _due(self, channel: config.Channel, view: IncidentView, told: _Told | None, now: float) -> What | None:
        if view.state != "open":
            return "over" if told is not None and not told.over else None
        wanted = view.severity in channel.severities and self._routed(channel, view)
        if told is None:
            return "began" if wanted else None
        if told.over:
            return "back" if wanted else None
        if not wanted:
            return None
        if worse := self._is_worse(channel.name, view, told, now):
            return worse
        repeats = channel.repeat_s > 0 and not view.acknowledged_by
        return "lasts" if repeats and now - told.at >= channel.repeat_s else None

    def _is_worse(self, channel: str, view: IncidentView, told: _Told, now: float) -> What | None:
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

    def _routed(self, channel: config.Channel, view: IncidentView) -> bool:
        if channel.kinds and view.cause.kind not in channel.kinds:
            return view.quorum_lost and "quorum" in channel.kinds
        if view.quorum_lost:
            # It is the whole fleet's, whatever node it comes of.
            return True
        sites = self._sites(view)
        return not channel.sites or not sites or any(same_name(a, b) for a in sites for b in channel.sites)

    def _sites(self, view: IncidentView) -> set[str]:
        """The sites that it is about; none: the whole fleet."""
        cause = view.cause
        if cause.scope == "site":
            return {cause.target}
        return {self._site_of(node) for node in self._nodes(view)}

    def _nodes(self, view: IncidentView) -> list[str]:
        scope, target = view.cause.scope, view.cause.target
        if scope in ("sites", "apart"):
            return sorted({node for each in view.troubles if each.is_cause for node in link_of(each.subject)[0]})
        return target.split("--") if scope == "pair" else [target] if scope == "node" else []

    def _in_maintenance(self, view: IncidentView, wall: float | None) -> bool:
        """Whether a maintenance window covers what it is about, or one end of it."""
        if view.quorum_lost:
            # That of a node is no maintenance of the quorum.
            return bool(self._windows.over("", "", wall))
        ends = [(node, self._site_of(node)) for node in self._nodes(view)]
        site = view.cause.target if view.cause.scope == "site" else ""
        return any(self._windows.over(*end, wall) for end in ends or [("", site)])

    # --- other leaders, and what is past -------------------------------------------------------------------------

    def _take_over(self, now: float) -> None:
        for view in self._known.values():
            if view.id in self._ours or now - self._since[view.id] < _FORMER_S:
                continue
            for channel in self._channels:
                told = self._told.get((channel.name, view.id))
                if view.severity in channel.severities and self._routed(channel, view):
                    over = view.state != "open"
                    worst = view.severity if told is None else max(view.severity, told.severity, key=RANK.index)
                    self._told[channel.name, view.id] = _Told(severity=worst, at=now, over=over)
        self._ours.update(self._known)
        old = [loss for loss, since in self._losses.items() if now - since >= _FORMER_S]
        self._lost |= {_loss(channel.name, loss): now for loss in old for channel in self._channels}

    def _merge(self, view: IncidentView) -> None:
        """Who was told of it has been told of what it is part of."""
        self._known.pop(view.id, None)
        for channel in self._channels:
            told = self._told.pop((channel.name, view.id), None)
            into = view.merged_into
            if told is not None and into is not None:
                self._told.setdefault((channel.name, into), told)

    def _forget(self, now: float) -> None:
        over = [view.id for view in self._known.values() if view.state != "open"]
        for each in over:
            lasting = [told for channel in self._channels if (told := self._told.get((channel.name, each))) is not None]
            if not self._leads or all(told.over for told in lasting):
                del self._known[each]
                self._since.pop(each, None)
                self._ours.discard(each)
        self._told = {
            key: told for key, told in self._told.items() if key[1] in self._known or now - told.at < _REMEMBER_S
        }
        self._worse = {key: since for key, since in self._worse.items() if key[1] in self._known}
        self._lost = {loss: at for loss, at in self._lost.items() if now - at < _REMEMBER_S}

    # --- what survives -------------------------------------------------------------------------------------------

    def saved(self, now: float) -> Saved:
        told = [
            (channel, incident, msgspec.structs.replace(told, at=now - told.at))
            for (channel, incident), told in self._told.items()
        ]
        lost = {loss: now - at for loss, at in self._lost.items()}
        return Saved(told=told, ours=sorted(self._ours), quorum=lost)

    def restore(self, before: Saved, known: Iterable[IncidentView], now: float) -> None:
        """`known`: the incidents that are open, or have ended lately, as they were restored."""
        names = {channel.name for channel in self._channels}
        self._told = {
            (channel, incident): msgspec.structs.replace(told, at=now - told.at)
            for channel, incident, told in before.told
            if channel in names
        }
        self._ours = set(before.ours)
        self._lost = {loss: now - age for loss, age in before.quorum.items()}
        for view in known:
            unfinished = any(told.over is False for (_, each), told in self._told.items() if each == view.id)
            if view.state == "open" or (unfinished and view.state != "merged"):
                self._known[view.id] = view
                self._since[view.id] = now - view.duration_s

    # --- in words ------------------------------------------------------------------------------------------------

    def _words(self, channel: str, view: IncidentView, what: What, *, loss: bool) -> Notice:
        lasted = seconds(view.duration_s if view.lasted_s is None else view.lasted_s)
        if what == "over":
            how = f"resolved by {view.resolved_by}" if view.state == "resolved" else "over"
            title = f"{how} after {lasted}: {view.title}"
        else:
            title = f"{_LABEL[what]}{view.severity.value}: {view.title}"
        lines = []
        if what != "over":
            lines.append(f"Impact: {remedies.impact(view)}")
        if view.resolution and what == "over":
            lines.append(f"Note: {view.resolution}")
        if view.did or what != "over":
            lines.append(f"vagus: {view.did or 'no automatic action'}")
        if what != "over":
            todo = remedies.remedy(view)
            lines += [f"To do: {todo}"] * bool(todo) + [f"Why: {view.why}"] * bool(view.why)
            lines.append(f"Incident {view.id}, open for {lasted}")
        if self._url:
            lines.append(f"{self._url}/incidents/{view.id}")
        severity = Severity.OK if what == "over" else view.severity
        return Notice(
            channel=channel,
            incident=view.id,
            what=what,
            severity=severity,
            title=f"[{self._fleet}] {title}",
            text="\n".join(lines),
            quorum_lost=loss,
        )


def _losses(view: IncidentView) -> list[str]:
    """What is lost now: `_QUORUM`, nodes, pairs "a--b", the controller."""
    if view.state != "open":
        return []
    kinds = ("liveness", "controller", *(["stuck"] if view.cause.kind != "liveness" else []))
    lost = [
        each.subject
        for each in view.troubles
        if each.kind in kinds and each.severity is Severity.CRITICAL and not each.over
    ]
    return [*([_QUORUM] if view.quorum_lost else []), *lost]


def _loss(channel: str, loss: str) -> str:
    """The name under which a channel's knowledge of it is kept; of quorum, as ever, the channel's."""
    return f"{channel}\n{loss}" if loss else channel
