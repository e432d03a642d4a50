"""Turns bad verdicts into incidents: one per cause, containing all of its consequences.

An active trouble (`scopes.py`) belongs to exactly one incident, which `correlation.py` chooses.

A cause is often detected later than its consequences: a node is silent for 10 s before it counts as down, and its links
are dead for 9 of those seconds. An incident is therefore announced (gets an ID) only after `SETTLE_S`, and only after
each node involved has either reported again or received a verdict. While the controller itself has lost contact, that
is the only incident.

An incident ends when all its troubles have been over for `HOLD_S`. If the same cause returns within `REOPEN_S`, the
incident reopens and its hold time doubles. A harmless load spike reuses its incident for as long as it recurs.

A consequence that outlasts its cause, such as a link that stays dead after its node is back, gets its own incident.

A lost quorum is the exception to these delays, because the remaining members report it directly. It is announced even
while the controller has lost contact, and waits only for the verdict on members that are late.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping
from typing import Final

import msgspec

from vagus_controller.core.detect.verdict import RANK, Facts, QuorumFacts, Verdict
from vagus_controller.core.failover.policy import Failover
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.incidents import spikes, timeline_text
from vagus_controller.core.incidents.correlation import Correlation
from vagus_controller.core.incidents.incident import Incident, Lasting, State
from vagus_controller.core.incidents.report import Ending, Event, IncidentReport, Response
from vagus_controller.core.incidents.scopes import Cause, Key, Trouble, judge, link_of
from vagus_controller.models.records import IncidentBrief, IncidentView, LedgerEntry, Refused, Severity
from vagus_protocol.json_text import from_json
from vagus_protocol.metrics import SENSORS

# Seconds before a new incident is announced. A higher value groups more consequences; a lower one alerts sooner.
SETTLE_S: Final = 5.0
# Maximum seconds that an announcement waits for a node's report. A metered node may report only every 5 minutes.
SETTLE_MOST_S: Final = 30.0
# Seconds to wait before alerting on nodes that have never reported. In a new installation, the controller runs for
# minutes before the agents do.
_INSTALL_S: Final = 900.0
# Seconds that a lost quorum waits for the verdict on late members. A dead node is detected in about 10 s.
_JUDGED_S: Final = 15.0
HOLD_S: Final = 30.0
HOLD_MOST_S: Final = 900.0
REOPEN_S: Final = 900.0
# Seconds after a restart before slow detectors can confirm a recovery. Leader changes are counted over five minutes,
# and high temperature is reported after four.
_CHURN_S: Final = 300.0
# Seconds that a consequence may outlast its cause, since tunnels recover one by one. `_LINGERS_S` applies to loss and
# load, which are measured over a minute.
_OUTLASTS_S: Final = 30.0
_LINGERS_S: Final = 120.0
# A trouble that began after its cause ended may be a briefly flapping path, so it is released only after this long.
_WAVERS_S: Final = 15.0
_REVIEW_S: Final = 2.0
# A trouble that returns after more than this many seconds counts as a new trouble.
_SAME_S: Final = 30.0
# Seconds that an ended incident stays in memory, to accept notes and record late actions such as a failback.
_KEPT_S: Final = 3600.0
_MOST_KEPT: Final = 200
_MOST_SHOWN: Final = 1000
_ACTION_WAITS_S: Final = 10.0
_MOST_ACTIONS: Final = 10_000
# Maximum new troubles handled per tick, at about 50 µs each. Thousands begin at once when a network fails.
_MOST_NEW: Final = 500
_MOVES: Final = ("failover", "failback", "switchover", "adopt", "revert")
_ACTIONS: Final = (*_MOVES, "hold", "recommend", "refuse")
_LOUD: Final = (Severity.WARNING, Severity.CRITICAL)
# States that a restarted controller detects again only after several minutes of observation.
_SLOW_TO_SHOW: Final = (
    "churning",
    "undervoltage",
    "thermal-throttling",
    "high-temperature",
    "low-memory",
    "out-of-memory",
    *(each.state for each in SENSORS),
)


class _SavedTrouble(msgspec.Struct, array_like=True):
    kind: str
    subject: str
    state: str
    severity: Severity
    age_s: float
    over_s: float | None
    problems: tuple[str, ...] = ()


class _SavedIncident(msgspec.Struct):
    kept: Lasting
    age_s: float
    quiet_s: float | None
    ended_s: float | None
    troubles: list[_SavedTrouble]
    moved: list[Pair]
    lasted_s: float | None = None
    acted: bool = False
    severity: Severity = Severity.OK


class Incidents:
    """Opens, updates and closes incidents as verdicts arrive.

    `new_id(n)` returns an incident ID greater than `n`. `members()` returns the nodes with a voting etcd member, and
    `missing()` returns those that are outside the quorum. `unfit()` maps each pair whose standby failed its last drill
    to the reason.
    """

    def __init__(
        self,
        fleet: Fleet,
        failover: Failover,
        members: Callable[[], frozenset[str]],
        new_id: Callable[[int], int],
        unfit: Callable[[], Mapping[Pair, str]],
        missing: Callable[[], frozenset[str]] = frozenset,
    ) -> None:
        self._fleet = fleet
        self._failover = failover
        self._members = members
        self._new_id = new_id
        self._newest = 0
        self._correlation = Correlation(fleet, failover, members, missing)
        # ID → ended incident, oldest first
        self._ended: dict[int, Incident] = {}
        self._pending: dict[Key, Verdict] = {}
        # `_churned` holds the restored troubles whose recovery cannot be confirmed soon after a restart. `_early` holds
        # their good verdicts until `_CHURN_S` after `_restored_at`.
        self._churned: set[Key] = set()
        self._early: dict[Key, Verdict] = {}
        self._restored_at = -math.inf
        self._actions: list[tuple[float, LedgerEntry]] = []
        self._late: set[str] = set()
        self._unfit = unfit
        # pair name → "stuck" (cannot fail over) or "unfit" (failed its last drill)
        self._stuck: dict[str, str] = {}
        self._in_doubt = True
        self._topology = 0
        self._review_at = -math.inf
        self._changed: dict[int, Incident] = {}

    # --- inputs ------------------------------------------------------------------------------------------------------

    def verdicts(self, news: Iterable[Verdict]) -> None:
        for verdict in news:
            self._pending[(verdict.kind, verdict.subject)] = verdict

    def acted(self, entry: LedgerEntry, now: float) -> None:
        """Queue a new or updated ledger entry for the timeline of the incident that it concerns."""
        if entry.action in _ACTIONS and "--" in entry.subject and len(self._actions) < _MOST_ACTIONS:
            self._actions.append((now, entry))

    def tick(self, now: float, at: float) -> list[IncidentReport]:
        """Process the pending verdicts and return the incidents that are new or changed.

        `at` is the Unix time, used only for display.
        """
        began: list[Trouble] = []
        if self._early and now - self._restored_at >= _CHURN_S:
            self._pending = self._early | self._pending
            self._early = {}
        observer = self._pending.pop(("controller", self._fleet.config.name), None)
        if observer is not None:
            self._in_doubt = observer.state != "connected"
            self._hear(observer, began, now, at)
        quorum = self._pending.get(("quorum", self._fleet.config.fleet))
        if self._in_doubt and quorum is not None and quorum.state in ("lost", "healthy"):
            self._hear(self._pending.pop((quorum.kind, quorum.subject)), began, now, at)
        while self._pending and not self._in_doubt and len(began) < _MOST_NEW:
            self._hear(self._pending.pop(next(iter(self._pending))), began, now, at)
        if not self._in_doubt:
            self._correlation.scopes.age(now)
            self._hear_stuck(began, now, at)
            if self._topology != self._fleet.topology:
                self._topology = self._fleet.topology
                self._forget_gone(now, at)
        # Skip verdicts about links that have since been removed from the configuration.
        self._correlation.place([trouble for trouble in began if not self._is_gone(trouble.key)], now, at)
        if not (self._in_doubt or self._pending):
            self._review(now, at)
        self._close_merged(now, at)
        self._take_actions(now, at)
        for incident in list(self._correlation.live.values()):
            self._follow(incident, now, at)
        self._forget_old(now)
        changed, self._changed = self._changed, {}
        return [incident.report(now) for incident in changed.values()]

    def _hear(self, verdict: Verdict, began: list[Trouble], now: float, at: float) -> None:
        key, how = (verdict.kind, verdict.subject), judge(verdict)
        if verdict.kind == "liveness":
            if verdict.state == "late":
                self._late.add(verdict.subject)
            else:
                self._late.discard(verdict.subject)
        home = self._correlation.of(key)
        trouble = home.troubles[key] if home is not None else None
        self._early.pop(key, None)
        if verdict.kind == "machine" and verdict.facts.remedy != (trouble.facts.remedy if trouble else ""):
            self._explain_links_again(verdict.subject)
        if how == "unsure":
            return
        if how == "good" and key in self._churned and now - self._restored_at < _CHURN_S:
            self._early[key] = verdict
            return
        if how == "good":
            self._end(key, verdict, now, at)
        elif home is None or trouble is None:
            began.append(Trouble(verdict, now))
        elif trouble.over is not None and (now - trouble.over > _SAME_S or self._correlation.is_another(trouble)):
            self._correlation.leave(key)
            began.append(Trouble(verdict, now))
        else:
            if trouble.over is not None and verdict.kind == "controller":
                trouble.seen = now
            same = trouble.over is None and (trouble.state, trouble.severity) == (verdict.state, verdict.severity)
            if trouble.verdict is None or _differ(trouble.facts, verdict.facts):
                home.changed = True
                home.joined = home.joined or not {trouble.state, *trouble.problems}.issuperset(verdict.facts.problems)
            oom_is_news = not set(_oom_killed(trouble.facts)).issuperset(_oom_killed(verdict.facts))
            trouble.verdict, trouble.problems = verdict, verdict.facts.problems
            if not same:
                trouble.state, trouble.severity = verdict.state, verdict.severity
                # Every loss of quorum reopens the incident, even if an operator resolved an earlier loss.
                home.joined = home.joined or (key[0], verdict.state) == ("quorum", "lost")
                home.told(trouble, at)
                self._correlation.changed(trouble, now, at)
            elif oom_is_news:
                self._correlation.cause_found(trouble, now, at)

    def _explain_links_again(self, node: str) -> None:
        """Refresh the incidents about the node's links, because their explanation may name an OOM kill of Tailscale."""
        for incident in self._correlation.live.values():
            if incident.cause.kind == "link" and node in incident.cause.target.split("--"):
                incident.changed = True

    def _end(self, key: Key, how: Verdict | Ending, now: float, at: float) -> None:
        trouble, home = self._correlation.lasting(key), self._correlation.of(key)
        if trouble is not None and home is not None:
            trouble.over = now
            self._correlation.ended(trouble, at)
            heading, line = timeline_text.recovery(key[0], how)
            home.step("verdict", heading, key[1], line, Severity.OK, at)

    def _hear_stuck(self, began: list[Trouble], now: float, at: float) -> None:
        """Create verdicts for the pairs that cannot fail over or failed their last drill. No detector reports these."""
        stuck = {"--".join(pair): pair for pair in self._failover.stuck()}
        unfit = {"--".join(pair): why for pair, why in self._unfit().items()}
        for name in sorted(self._stuck.keys() - stuck.keys() - unfit.keys()):
            self._end(("stuck", name), Ending.DRILL_PASSED if self._stuck[name] == "unfit" else Ending.UNSTUCK, now, at)
            del self._stuck[name]
        for name in sorted(stuck.keys() | unfit.keys()):
            state = "stuck" if name in stuck else "unfit"
            known = self._correlation.lasting(("stuck", name))
            if self._stuck.get(name) == state and known is not None and known.verdict is not None:
                continue
            self._stuck[name] = state
            severity, brief = Severity.WARNING, unfit.get(name, "")
            reason = timeline_text.failed_drill(brief)
            evidence: tuple[str, ...] = ()
            if name in stuck:
                waiting = self._failover.waiting(stuck[name])
                if waiting is None:
                    continue
                severity, reason, evidence = Severity.CRITICAL, waiting.reason, waiting.evidence
                brief = waiting.brief
            verdict = Verdict("stuck", name, state, severity, reason, evidence, now, Facts(brief=brief))
            self._hear(verdict, began, now, at)

    def _forget_gone(self, now: float, at: float) -> None:
        """End the troubles of links that have been removed from the configuration."""
        for key in self._correlation.links():
            if self._is_gone(key):
                self._end(key, Ending.UNCONFIGURED, now, at)

    def _is_gone(self, key: Key) -> bool:
        if key[0] not in ("link", "stuck"):
            return False
        pair, path = link_of(key[1])
        return not self._fleet.has(pair) or (path != "" and path not in self._fleet.paths_of(pair))

    # --- announcing and closing incidents ----------------------------------------------------------------------------

    def _review(self, now: float, at: float) -> None:
        """Release the troubles that have outlasted their cause.

        Announced incidents are checked every `_REVIEW_S`, and those about to be announced on every tick.
        """
        due = now >= self._review_at
        if due:
            self._review_at = now + _REVIEW_S
        for incident in list(self._correlation.live.values()):
            if id(incident) not in self._correlation.live or (incident.kept.id and not due):
                continue
            if incident.kept.id:
                incident.review(self._carries, now)
                self._end_removed(incident, now, at)
            elif now - incident.opened < SETTLE_S:
                continue
            orphans = [
                each for each in incident.orphans() if each.verdict is not None or now - self._restored_at >= _LINGERS_S
            ]
            if orphans and incident.kept.id:
                since = incident.recovered_at()
                orphans = [each for each in orphans if now - since >= _grace(each) and now - each.seen >= _WAVERS_S]
            if orphans:
                self._correlation.release(incident, orphans, now, at)
                if not incident.bad():
                    incident.quiet_since = incident.recovered_at()

    def _end_removed(self, incident: Incident, now: float, at: float) -> None:
        """End the restored troubles of nodes that have left the fleet, because no verdict will ever end them."""
        if now - self._restored_at < SETTLE_MOST_S:
            return
        for trouble in incident.bad():
            kind, node = trouble.key
            if trouble.verdict is None and kind in ("liveness", "load", "machine") and node not in self._fleet.nodes:
                self._end(trouble.key, Ending.UNCONFIGURED, now, at)

    def _follow(self, incident: Incident, now: float, at: float) -> None:
        if self._in_doubt and incident.cause.kind != "controller" and incident.lost_quorum() is None:
            return
        if incident.changed:
            incident.weigh(self._fleet, self._carries)
            bad = bool(incident.bad())
            if bad:
                incident.quiet_since = None
            elif incident.quiet_since is None:
                incident.quiet_since = now
            if incident.kept.id:
                incident.kept.did = self._did(incident)
        kept = incident.kept
        quiet_s = None if incident.quiet_since is None else now - incident.quiet_since
        if kept.id == 0:
            if self._is_news(incident, now):
                self._announce(incident, now, at)
                kept = incident.kept
            elif quiet_s is not None and (quiet_s >= HOLD_S or _only_awaited(incident)):
                self._correlation.drop(incident)
                return
        elif kept.state == "resolved" and incident.worse_than_resolved():
            incident.reopen()
            incident.since = now
            incident.event(Event.GREW, at, incident.severity)
        if kept.id and quiet_s is not None and quiet_s >= _hold(incident):
            self._correlation.drop(incident)
            if kept.state == "open":
                incident.event(Event.OVER, at, Severity.OK, duration_s=quiet_s)
                self._close(incident, "over", now - quiet_s, at - quiet_s)
            else:
                self._ended[kept.id] = incident
                incident.conclude()
        if incident.changed and kept.id and not self._is_undecided(incident, now):
            incident.tell()
            self._changed[kept.id] = incident
            incident.changed = False

    def _carries(self, pair: Pair, path: str) -> bool:
        return self._failover.intent(self._fleet, pair).path == path

    def _is_news(self, incident: Incident, now: float) -> bool:
        lasted = now - incident.opened
        if lasted < SETTLE_S:
            return False
        if incident.quiet_since is not None:
            # Announce an incident that vagus acted on, however short it was.
            return incident.acted
        if incident.severity not in _LOUD:
            wait = _INSTALL_S if self._awaits_installation(incident, now) else SETTLE_MOST_S
            return incident.severity is Severity.UNKNOWN and lasted >= wait
        if incident.cause.kind == "controller":
            # Brief loss of contact is normal while the controller or broker starts, so time each loss separately.
            return now - max(trouble.seen for trouble in incident.bad()) >= SETTLE_MOST_S
        most = SETTLE_MOST_S if incident.lost_quorum() is None else _JUDGED_S
        return lasted >= most or not self._waits(incident)

    def _awaits_installation(self, incident: Incident, now: float) -> bool:
        """Return whether the incident concerns only nodes that have never reported, or only just began to."""
        nodes = (self._fleet.nodes.get(subject) if kind == "liveness" else None for kind, subject in incident.troubles)
        return all(
            node is not None and (node.first_seen is None or now - node.first_seen < SETTLE_MOST_S) for node in nodes
        )

    def _waits(self, incident: Incident) -> bool:
        """Return whether a node involved has neither reported since the incident began nor received a verdict."""
        nodes: set[str] = set()
        for (kind, subject), trouble in incident.troubles.items():
            if kind in ("link", "stuck"):
                nodes.update(link_of(subject)[0], trouble.relays)
            elif kind == "liveness":
                site = self._fleet.nodes[subject].site if subject in self._fleet.nodes else ""
                nodes.update(name for name in self._late if site and self._fleet.nodes[name].site == site)
            elif kind == "quorum":
                nodes.update(self._late & self._members())
        for node in nodes:
            if self._correlation.lasting(("liveness", node)) is None and self._fleet.nodes.get(node) is not None:
                heard = self._fleet.nodes[node].report_at
                if node in self._late or heard is None or heard < incident.opened:
                    return True
        return False

    def _is_undecided(self, incident: Incident, now: float) -> bool:
        """Return whether quorum is lost and a late member may still turn out to be dead, which would be the cause."""
        quorum = incident.lost_quorum()
        return quorum is not None and now - quorum.seen < _JUDGED_S and not self._late.isdisjoint(self._members())

    def _announce(self, incident: Incident, now: float, at: float) -> None:
        kept = incident.kept
        for past in reversed(self._ended.values()):
            since = now - (past.ended or now)
            if past.cause != incident.cause or past.kept.state not in ("over", "resolved"):
                continue
            if _recurs(incident, past):
                del self._ended[past.kept.id]
                incident.recur(past)
            elif since <= REOPEN_S and not past.kept.spike_causes:
                del self._ended[past.kept.id]
                incident.become(past)
                incident.reopen()
            else:
                continue
            incident.event(Event.RETURNED, at, incident.severity, duration_s=since)
            break
        else:
            kept.id = self._newest = self._new_id(self._newest)
        incident.changed = True
        incident.weigh(self._fleet, self._carries)
        incident.kept.did = self._did(incident)

    def _close(self, incident: Incident, state: State, now: float, at: float) -> None:
        kept = incident.kept
        kept.state, kept.ended_at, incident.ended = state, at, now
        incident.conclude()
        incident.tell()
        incident.changed = False
        self._ended[incident.kept.id] = self._changed[incident.kept.id] = incident

    def _close_merged(self, now: float, at: float) -> None:
        merged, self._correlation.merged = self._correlation.merged, []
        for source, home in merged:
            if source.is_open:
                source.kept.merged_into = home.kept.id
                self._close(source, "merged", now, at)
            else:
                self._ended[source.kept.id] = source

    def _forget_old(self, now: float) -> None:
        for number, past in list(self._ended.items()):
            if now - (past.ended or now) > (spikes.RECURS_S if past.kept.spike_causes else _KEPT_S):
                del self._ended[number]
        while len(self._ended) > _MOST_KEPT:
            del self._ended[next(iter(self._ended))]

    # --- actions by vagus --------------------------------------------------------------------------------------------

    def _take_actions(self, now: float, at: float) -> None:
        actions, self._actions = self._actions, []
        for heard, entry in actions:
            incident = self._concerned(entry.subject)
            if incident is None:
                if now - heard < _ACTION_WAITS_S:
                    self._actions.append((heard, entry))
                continue
            incident.acted = incident.acted or (entry.action in _MOVES and entry.who == "vagus")
            severity = Severity.WARNING if entry.action in ("hold", "refuse") else Severity.INFO
            incident.step("action", entry.action, entry.subject, timeline_text.action(entry), severity, at)
            if id(incident) not in self._correlation.live:
                incident.kept.did = self._did(incident)
                incident.tell()
                incident.changed = False
                self._changed[incident.kept.id] = incident

    def _concerned(self, subject: str) -> Incident | None:
        pair, _ = link_of(subject)
        paths = self._fleet.paths_of(pair)
        keys: list[Key] = [("stuck", subject), *(("link", f"{subject}/{path}") for path in paths)]
        for key in (*keys, ("liveness", pair[0]), ("liveness", pair[1])):
            if self._correlation.lasting(key) is not None:
                return self._correlation.of(key)
        every = [*self._correlation.live.values(), *reversed(self._ended.values())]
        return next((each for each in every if pair in each.moved), None)

    def _did(self, incident: Incident) -> str:
        """Return a sentence that describes what vagus did about the incident."""
        by: dict[str, int] = {}
        trial = back = asks = 0
        stuck = {link_of(each.key[1])[0] for each in incident.bad() if each.state == "stuck"}
        # A link trouble that was released from another incident began before this incident opened.
        began = min([incident.opened, *(each.began for key, each in incident.troubles.items() if key[0] == "link")])
        for pair in incident.pairs:
            paths, intent = self._fleet.paths_of(pair), self._failover.intents.get(pair)
            waiting = self._failover.waiting(pair)
            if waiting is not None:
                asks += waiting.kind == "recommend"
            if intent is not None and paths and intent.path != paths[0] and intent.origin != "operator":
                if intent.since >= began - SETTLE_S:
                    incident.moved.add(pair)
                    if intent.trial_from:
                        trial += 1
                    elif pair not in stuck:
                        by[intent.path] = by.get(intent.path, 0) + 1
            elif pair in incident.moved:
                back += 1
        return timeline_text.response(
            Response(by, trial, back, len(stuck) if incident.cause.kind != "liveness" else 0, asks)
        )

    # --- operator actions --------------------------------------------------------------------------------------------

    def acknowledge(self, incident_id: int, who: str, now: float, at: float) -> IncidentView:
        incident = self._open_one(incident_id)
        incident.kept.acknowledged_by, incident.kept.acknowledged_at = who, at
        incident.event(Event.ACKNOWLEDGED, at, who=who)
        return self._done(incident, now)

    def note(self, incident_id: int, text: str, who: str, now: float, at: float) -> IncidentView:
        incident = self._known(incident_id)
        incident.write(text, who, at)
        return self._done(incident, now)

    def resolve(self, incident_id: int, note: str, who: str, now: float, at: float) -> IncidentView:
        """Close an incident by hand, even if its troubles continue. A new or worse trouble reopens it."""
        incident = self._open_one(incident_id)
        incident.resolve(who, note, now, at)
        return self._done(incident, now)

    def remark(self, incident_id: int, text: str, at: float) -> None:
        """Add a line to the incident's timeline. Do nothing if the incident is unknown."""
        try:
            incident = self._known(incident_id)
        except KeyError:
            return
        incident.step("incident", text, incident.cause.subject, text, Severity.INFO, at)
        incident.tell()
        self._changed[incident_id] = incident

    def _done(self, incident: Incident, now: float) -> IncidentView:
        incident.tell()
        # The next tick returns the changed incident to the subscribers.
        self._changed[incident.kept.id] = incident
        return incident.view(now)

    def _open_one(self, incident_id: int) -> Incident:
        incident = self._known(incident_id)
        if not incident.is_open:
            raise Refused(timeline_text.not_open(incident_id, incident.kept.state, incident.kept.merged_into))
        return incident

    def _known(self, incident_id: int) -> Incident:
        found = self._ended.get(incident_id)
        if found is None:
            found = next((each for each in self._correlation.live.values() if each.kept.id == incident_id), None)
        if found is None or not incident_id:
            raise KeyError(str(incident_id))
        return found

    def move(self, by_s: float, since: float) -> list[int]:
        """Shift all timestamps from `since` onwards by `by_s` seconds, after the wall clock was corrected.

        Return the IDs of the affected incidents. The next tick reports them as changed.
        """
        found = [*self._correlation.live.values(), *self._ended.values()]
        for incident in found:
            incident.move(by_s, since)
        news = {incident.kept.id: incident for incident in found if incident.kept.id}
        self._changed |= news
        return [*news]

    # --- views -------------------------------------------------------------------------------------------------------

    def find(self, incident_id: int, now: float) -> IncidentView:
        """Return an incident. Raise `KeyError` if it does not exist or ended long ago."""
        return self._known(incident_id).view(now)

    def every(self, now: float) -> list[IncidentReport]:
        """Return reports for all open and recently ended incidents."""
        news = [incident for incident in self._correlation.live.values() if incident.kept.id]
        return [incident.report(now) for incident in (*news, *self._ended.values())]

    def open(self, now: float) -> tuple[IncidentView, ...]:
        """Return the open incidents, most severe first and then newest first."""
        return tuple(incident.view(now) for incident in self._shown())

    def briefs(self, now: float) -> tuple[IncidentBrief, ...]:
        return tuple(incident.brief(now) for incident in self._shown()[:_MOST_SHOWN])

    def _shown(self) -> list[Incident]:
        shown = [incident for incident in self._correlation.live.values() if incident.is_open]
        return sorted(shown, key=lambda each: (-RANK.index(each.severity), -each.kept.id))

    # --- saving and restoring state ----------------------------------------------------------------------------------

    def unannounced(self) -> frozenset[Cause]:
        """Return the causes of unannounced incidents that vagus has acted on.

        Such an incident is always notified, however short it was, so it has to be saved.
        """
        return frozenset(each.cause for each in self._correlation.live.values() if each.acted and not each.kept.id)

    def saved(self, now: float) -> bytes:
        every = [*self._correlation.live.values(), *self._ended.values()]
        return msgspec.json.encode([_save(incident, now) for incident in every])

    def restore(self, saved: bytes, now: float) -> str:
        """Restore the incidents that `saved` encoded in a previous run.

        Return "" on success. If the data is invalid, restore nothing and return the error message.
        """
        try:
            before = from_json(saved, list[_SavedIncident])
        except msgspec.MsgspecError as error:
            return str(error)
        self._restored_at = now
        # The saved state may contain incident IDs that never reached the history store.
        self._newest = max((each.kept.id for each in before), default=0)
        for each in before:
            incident = Incident(each.kept.cause, now - each.age_s, each.kept.at)
            incident.kept = each.kept
            incident.moved, incident.acted, incident.severity = set(each.moved), each.acted, each.severity
            incident.since = now - (each.age_s if each.lasted_s is None else each.lasted_s)
            incident.quiet_since = None if each.quiet_s is None else now - each.quiet_s
            incident.ended = None if each.ended_s is None else now - each.ended_s
            for told in each.troubles:
                verdict = Verdict(told.kind, told.subject, told.state, told.severity, "", (), now - told.age_s)  # type: ignore[arg-type]
                trouble = Trouble(verdict, now - told.age_s)
                trouble.verdict, trouble.problems = None, told.problems
                trouble.over = None if told.over_s is None else now - told.over_s
                incident.take(trouble)
                if trouble.state in _SLOW_TO_SHOW and trouble.over is None:
                    self._churned.add(trouble.key)
            if each.kept.id and incident.ended is not None and not (each.kept.state == "resolved" and incident.bad()):
                self._ended[each.kept.id] = incident
            else:
                self._correlation.restore(incident, now)
                incident.weigh(self._fleet, self._carries)
            incident.changed = incident.joined = False
        for key in self._correlation.links():
            lasting = self._correlation.lasting(key)
            if key[0] == "stuck" and lasting is not None:
                self._stuck[key[1]] = lasting.state
        return ""


def _differ(old: Facts, new: Facts) -> bool:
    """Return whether a verdict's `new` facts would change the incident's text. Changed measurements do not count."""
    if causes := spikes.causes(new, every=True):
        return set(causes) != set(spikes.causes(old, every=True))
    if isinstance(old, QuorumFacts) and isinstance(new, QuorumFacts) and _lead(old) != _lead(new):
        return True
    return (old.brief, old.remedy, old.problems) != (new.brief, new.remedy, new.problems)


def _lead(facts: QuorumFacts) -> tuple[object, ...]:
    """Return the facts that determine the title of an etcd incident and how soon a change is notified."""
    return facts.finding_leads, facts.write_alarms, facts.oom_killed


def _oom_killed(facts: Facts) -> tuple[str, ...]:
    return facts.oom_killed if isinstance(facts, QuorumFacts) else ()


def _grace(trouble: Trouble) -> float:
    if trouble.state == "churning":
        return _CHURN_S + _OUTLASTS_S
    if isinstance(trouble.facts, QuorumFacts):
        # The etcd members need time for an election after their links are back.
        return max(_OUTLASTS_S, trouble.facts.election_limit_s)
    return _LINGERS_S if trouble.lingers else _OUTLASTS_S


def _hold(incident: Incident) -> float:
    """Return how long an incident must be quiet before it closes.

    The time doubles with each reopening, to reduce notifications. Recurrences of a harmless spike do not count, because
    they send none.
    """
    return min(HOLD_S * 2.0 ** min(incident.kept.reopened - incident.kept.recurred, 10), HOLD_MOST_S)


def _recurs(incident: Incident, past: Incident) -> bool:
    causes = {cause for each in incident.bad() for cause in spikes.causes(each.facts)}
    return incident.is_harmless and bool(causes) and causes.issubset(past.kept.spike_causes)


def _only_awaited(incident: Incident) -> bool:
    """Return whether the incident only ever had "unknown" states, as happens while agents start.

    Such an incident is dropped at once, so that a later trouble is not blamed on it.
    """
    return not incident.acted and all(trouble.state == "unknown" for trouble in incident.troubles.values())


def _save(incident: Incident, now: float) -> _SavedIncident:
    return _SavedIncident(
        kept=incident.kept,
        age_s=now - incident.opened,
        quiet_s=None if incident.quiet_since is None else now - incident.quiet_since,
        ended_s=None if incident.ended is None else now - incident.ended,
        troubles=[
            _SavedTrouble(
                kind=trouble.key[0],
                subject=trouble.key[1],
                state=trouble.state,
                severity=trouble.severity,
                age_s=now - trouble.began,
                over_s=None if trouble.over is None else now - trouble.over,
                problems=trouble.problems,
            )
            for trouble in incident.troubles.values()
        ],
        moved=sorted(incident.moved),
        lasted_s=now - incident.since,
        acted=incident.acted,
        severity=incident.severity,
    )
