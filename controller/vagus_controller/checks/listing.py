"""Lists the checks with their results and uptime, for the API, the metrics and the public status page."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from msgspec.structs import asdict, replace

from vagus_controller.checks.outages import CheckEvents, outages, uptime_key
from vagus_controller.checks.push_inbox import PushInbox
from vagus_controller.checks.store import REMOVED, CheckStore
from vagus_controller.core.checks.hosts import find_host
from vagus_controller.core.checks.push_text import describe_schedule
from vagus_controller.core.checks.status import CheckState, CheckStatus
from vagus_controller.core.checks.text import describe_failure, describe_state
from vagus_controller.core.detect.subject import as_fault
from vagus_controller.core.engine import Engine
from vagus_controller.history.uptime import DAY_S, HALF_HOUR_S, Uptime, UptimeSummary
from vagus_controller.models.check_subjects import subject_of
from vagus_controller.models.names import fold
from vagus_controller.models.records import Severity
from vagus_controller.models.service_checks import (
    PUSH_PATH,
    CheckDetailView,
    PushSchedule,
    PushView,
    ServiceCheckView,
    UptimeRange,
    UptimeSlot,
)
from vagus_controller.models.views import EventEntry
from vagus_controller.settings.check_definition import stays_on_node
from vagus_faults.check_names import CHECK_PREFIX, file_check_id
from vagus_protocol.checks import CheckTarget, is_fingerprint, parse_target, split_text

# For each period that a client can request: the seconds per slot, and the number of slots.
_RANGES: Final = {"24h": (HALF_HOUR_S, 48), "30d": (DAY_S, 30)}
# Seconds between two samples for the uptime. An ordered check has a new result only every 30 s.
_SAMPLE_INTERVAL_S: Final = 5.0
# Seconds between two looks for checks from agent.toml while the fleet has no checks. A look reads every node's report.
_IDLE_INTERVAL_S: Final = 60.0
# If two samples are more than this many seconds apart, the time between them is unseen.
_MAX_GAP_S: Final = 30.0
_OWN_FAILURES: Final = (CheckState.NO_LINE, CheckState.NO_DNS)


class PublicCheck(NamedTuple):
    """All that the public may know about a check."""

    name: str
    state: str
    uptime: UptimeSummary | None
    days: tuple[UptimeSlot, ...] = ()


def safe_address(target: str) -> str:
    """Return a target without the parts that may be secret: the username, the password, the path and the query."""
    target = split_text(target)[0]
    try:
        url = urlsplit(target if "://" in target else f"//{target}")
    except ValueError:
        return ""
    hidden = "/…" if url.path.strip("/") or url.query else ""
    return f"{url.scheme}{'://' if url.scheme else ''}{url.netloc.rpartition('@')[2]}{hidden}"


def fault_subject(view: ServiceCheckView) -> str:
    """Return the name that the check's faults have in incidents."""
    return CHECK_PREFIX + (file_check_id(view.name) if view.in_file else view.id)


class CheckListing:
    """`now` returns the engine's monotonic time, and `clock` the Unix time. `chart` stores the response times."""

    def __init__(
        self,
        engine: Engine,
        store: CheckStore,
        uptime: Uptime,
        now: Callable[[], float],
        clock: Callable[[], float],
        chart: Callable[[Mapping[str, float], float], None] = lambda _response_s, _at: None,
    ) -> None:
        self._chart = chart
        self._events = CheckEvents()
        self._engine = engine
        self._store = store
        self._uptime = uptime
        self._now = now
        self._clock = clock
        self._started, self._sampled_at = now(), -math.inf
        self._has_checks = False
        self.inbox = PushInbox(engine.checks.pushes, store, now, clock)

    def tick(self) -> None:
        now = self._now()
        # Just after the start, the nodes may not have reported their own checks yet.
        is_idle = not self._has_checks and now - self._started >= _IDLE_INTERVAL_S
        elapsed_s = now - self._sampled_at
        if elapsed_s >= _SAMPLE_INTERVAL_S and (not is_idle or elapsed_s >= _IDLE_INTERVAL_S or self._store.checks):
            self._sample(now, self._store.ids)

    def _sample(self, now: float, ids: Mapping[str, str]) -> None:
        """Extend the checks' spans, and pin the self-signed certificates that are new."""
        offset_s, statuses = self._uptime.offset_s(now, self._clock()), self._engine.checks.statuses(now)
        previous = self._sampled_at if now - self._sampled_at <= _MAX_GAP_S else now
        self._sampled_at, self._has_checks = now, bool(statuses)
        views = [self._view(status, ids) for status in statuses]
        self._events.record(views, self._uptime.down, self._engine.outbox)
        answers = {view.id: view.response_s for view in views if view.response_s is not None and not view.push}
        self._chart(answers, now + offset_s)
        for status, view in zip(statuses, views, strict=True):
            key, start, is_up = uptime_key(view), previous + offset_s, view.state == "up"
            if view.state != "unseen":
                if status.since is not None and status.since > previous:
                    # Date the change by the node's report, as its incident does.
                    self._uptime.extend(key, start, status.since + offset_s)
                    start = status.since + offset_s
                reason = "" if is_up else f"{view.name} is down: {view.reason}"
                self._uptime.record(key, start, now + offset_s, is_up=is_up, reason=reason)
            elif status.state in _OWN_FAILURES:
                self._uptime.withdraw(key, start)
        passing = {each.name: each.result for each in statuses if each.order and each.result and each.result.ok}
        seen = {name: each.certificate for name, each in passing.items() if is_fingerprint(each.certificate)}
        self._store.pin_certificates(seen)

    def current(self) -> list[ServiceCheckView]:
        """Return the checks by name, without their uptime and their whole target."""
        ids = self._store.ids
        views = (self._view(status, ids) for status in self._engine.checks.statuses(self._now()))
        return sorted(views, key=lambda view: (view.name.casefold(), view.node))

    def with_history(self, period: UptimeRange, *, shows_targets: bool, only: str = "") -> list[ServiceCheckView]:
        (step_s, count), at, views = _RANGES[period], self._clock(), []
        for view in (each for each in self.current() if only in ("", each.id)):
            slots = self._uptime.slots(uptime_key(view), step_s, count, at)
            stored = self._store.get(view.name) if shows_targets and not view.in_file else REMOVED
            target, text = split_text("" if stored.push else stored.target)
            push = view.push and self._with_url(view.push, stored.token)
            total = self._uptime.summary([uptime_key(view)], step_s, count, at)
            share, seen_s = (total.share, round(total.seen_s, 1)) if total else (None, 0.0)
            views.append(
                replace(
                    view,
                    target=target,
                    text=text,
                    push=push,
                    step_s=step_s,
                    slots=slots,
                    uptime=share,
                    observed_s=seen_s,
                )
            )
        return views

    def _with_url(self, push: PushView, token: str) -> PushView:
        http = self._engine.config.http
        url = f"{http.url.rstrip('/') or http.lan_url or http.local_url}{PUSH_PATH}{token}"
        # The retries outlast a restart of the controller.
        command = f"curl -fsS -m 10 --retry 5 --retry-connrefused -o /dev/null {url}/$?"
        return replace(push, url=url, command=command) if token else push

    def _push_view(self, check_id: str, push: PushSchedule) -> PushView:
        view = PushView(**asdict(replace(push, grace_s=push.effective_grace_s)))
        if (runs := self._engine.checks.pushes.runs(check_id)) is None or not runs.pushed_at:
            return view
        started_at = runs.started_at or None
        return replace(view, pushed_at=runs.pushed_at, due_at=runs.due_at, started_at=started_at, message=runs.message)

    def find(self, typed: str) -> ServiceCheckView | None:
        """Return the check that has this name, or else this ID."""
        views = sorted(self.current(), key=lambda view: view.in_file)
        named = (view for view in views if fold(view.name) == fold(typed))
        return next(named, None) or next((view for view in views if view.id == typed), None)

    def detail(self, view: ServiceCheckView, events: Sequence[EventEntry]) -> CheckDetailView:
        """Add the check's incident and its outages. `events` are the check's, newest first."""
        subject = fault_subject(view)
        faults = (each.key for each in self._engine.assessment.of_kind("machine"))
        own = (key for key in faults if as_fault(key[1]).name == subject)
        incident = next(filter(None, map(self._engine.incidents.tracker.incident_of, own)), None)
        past = outages(self._uptime.spans(uptime_key(view)), events, self._clock() if view.state == "down" else None)
        return CheckDetailView(**asdict(view), incident=incident, outages=past)

    def time_in(self, seconds: float) -> float:
        return self._clock() + seconds

    @property
    def has_public(self) -> bool:
        return any(check.public for check in self._store.checks.values())

    def public(self, days: int) -> list[PublicCheck]:
        at = self._clock()
        return [
            PublicCheck(
                view.name,
                view.state,
                self._uptime.summary([view.id], DAY_S, days, at),
                self._uptime.seen_slots([view.id], DAY_S, days, at),
            )
            for view in self.current()
            if view.public
        ]

    def _view(self, status: CheckStatus, ids: Mapping[str, str]) -> ServiceCheckView:
        stored = REMOVED if status.order is None else self._store.get(status.name)
        check_id = f"{status.name}@{status.node}" if status.order is None else ids[status.name]
        target = None if stored.push else parse_target(status.target)
        host = target.host if isinstance(target, CheckTarget) else ""
        view = ServiceCheckView(
            id=check_id,
            subject=subject_of(check_id),
            host=status.host or (host and find_host(self._engine.fleet, host, status.node)) or host,
            critical=stored.critical,
            muted_until=stored.muted_until if stored.muted_until > self._clock() else None,
            name=status.name,
            node=status.node,
            pinned=status.order is None or bool(stored.push) or stays_on_node(stored),
            declared_by=stored.declared_by,
            address=describe_schedule(stored.push) if stored.push else safe_address(status.target),
            push=self._push_view(check_id, stored.push) if stored.push else None,
            logs_in=stored.login is not None,
            in_file=status.order is None,
            accept_self_signed=stored.accept_self_signed,
            certificate=stored.certificate,
            status=stored.status,
            timeout_s=stored.timeout_s,
            public=stored.public,
            state="unseen",
            severity=Severity.UNKNOWN,
        )
        if status.result is None or status.state not in (CheckState.UP, CheckState.DOWN):
            reasons = describe_state(status.state, status.node), status.result.reason if status.result else ""
            return replace(view, reason=": ".join(filter(None, reasons)))
        if status.state is CheckState.UP:
            return replace(view, state="up", severity=Severity.OK, response_s=status.result.latency_s)
        is_silent = bool(status.host) and self._engine.checks.obstacle(status.host, self._now()) is CheckState.UNSEEN
        reason = describe_failure(status, is_host_silent=is_silent)
        return replace(
            view, state="down", severity=Severity.CRITICAL if stored.critical else Severity.WARNING, reason=reason
        )
