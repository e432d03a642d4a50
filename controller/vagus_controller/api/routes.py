"""The main routes of /api/v1 (fleet state, history and operator commands), plus /metrics and /healthz."""

from __future__ import annotations

import asyncio
import difflib
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Annotated, Any, Final, Literal

from litestar import delete, get, post
from litestar.exceptions import HTTPException, NotFoundException
from litestar.handlers import HTTPRouteHandler
from litestar.openapi.datastructures import ResponseSpec
from litestar.params import FromPath, PathParameter, QueryParameter, RequestBody
from litestar.response import Response
from litestar.response.base import ASGIResponse
from msgspec import Meta, Struct

from vagus_controller.api import metrics
from vagus_controller.api.auth import ApiRequest, can_see_accounts, is_signed_in
from vagus_controller.api.paging import (
    FILTER_DEPENDENCIES,
    LINK_HEADER,
    After,
    HistoryFilterParam,
    Limit,
    OptionalLimit,
    Since,
    Subject,
    Text,
    Until,
    page_of_names,
    paginate_history,
    paginate_timeline,
)
from vagus_controller.api.slices import read_fleet, read_pairs
from vagus_controller.api.stream import (
    ChangeFeed,
    StreamResponse,
    StreamSubscriber,
    TooManyStreams,
    parse_marks,
    read_missed,
)
from vagus_controller.checks.listing import CheckListing, fault_subject
from vagus_controller.history.timeline import read_timeline
from vagus_controller.models.history import DecisionView, EventView
from vagus_controller.models.labels import node_label
from vagus_controller.models.names import fold, name_key, normalize_subject, parse_pair, same_name
from vagus_controller.models.records import (
    MAX_PAUSE_S,
    MAX_REASON_LENGTH,
    DrillRequest,
    DrillView,
    IncidentView,
    LedgerEntry,
    PauseView,
    PlanRequest,
    PlanView,
    Refused,
    RestartView,
    View,
)
from vagus_controller.models.service_checks import ServiceCheckView
from vagus_controller.models.survival import KubernetesView, RebootView, SurvivalView
from vagus_controller.models.views import (
    ACCOUNT_ACTIONS,
    AgentView,
    CheckView,
    FleetView,
    HistoryQuery,
    HistoryReader,
    NodeView,
    Operator,
    Pair,
    PairView,
    QuorumView,
    Snapshot,
    TimelineEntry,
    VerdictView,
    WhyView,
    is_about,
)
from vagus_controller.views.timeline_rows import decision_view, event_view, with_summaries
from vagus_faults.check_names import CHECK_PREFIX
from vagus_protocol.messages import Name, Timer
from vagus_runtime import memory

ProblemSource = Callable[[], list[str]]

_UNNAMED_PROBLEM: Final = "sign in or send a token to see the problems"
_WHY_HISTORY_LIMIT: Final = 20
# The page names every pair of a plan, and the largest fleet that fails over has 3,240.
_MAX_PAIRS: Final = 4000
# If a user mistypes a name, the error suggests known names. A name is suggested for containing the typed text only if
# that text has at least `_MIN_SUBSTRING_LENGTH` characters. The list of known names in the error is limited to
# `_MAX_HINT_LENGTH` characters.
_MIN_SUBSTRING_LENGTH: Final = 3
_MAX_HINT_LENGTH: Final = 200
# Size limit in bytes for a request to move several pairs. The limit fits twice `_MAX_PAIRS` names of maximum length.
# With this extra room, a request with too many pairs or invalid names gets a specific error instead of "too large".
_MAX_PLAN_BYTES: Final = 2 * _MAX_PAIRS * 140

Reason = Annotated[str, Meta(max_length=MAX_REASON_LENGTH)]
PairName = Annotated[str, Meta(min_length=1, max_length=130)]
IncidentId = Annotated[int, PathParameter(ge=0, le=2**53)]
Overlapping = Annotated[bool, QueryParameter(description="Also list earlier incidents that lasted until `since`.")]
IncidentSelection = Annotated[
    Literal["open", "all"], QueryParameter(description="Open incidents only, or closed ones too.")
]


class RequestModel(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Base class for request bodies. Unknown fields are rejected."""


class SwitchoverAsk(RequestModel, frozen=True, kw_only=True):
    pair: PairName
    path: Name
    reason: Reason = ""
    # Whether to move even if the path is not proven to work. A forced move requires a reason.
    force: bool = False


class FailbackAsk(RequestModel, frozen=True, kw_only=True):
    pair: PairName
    reason: Reason = ""


class ApproveAsk(RequestModel, frozen=True, kw_only=True):
    reason: Reason = ""


class PlansAsk(RequestModel, frozen=True, kw_only=True):
    """A request to move several pairs to `path`, or each to its primary path if `path` is empty.

    Either name the `pairs`, or select them with `scope` and `target`. `force` moves pairs even if the path is not
    proven, and requires a reason. `dry_run` returns the plan without running it.
    """

    # An empty string moves each pair to its primary path.
    path: Annotated[str, Meta(max_length=63)]
    pairs: Annotated[tuple[PairName, ...], Meta(max_length=_MAX_PAIRS)] = ()
    scope: Literal["", "fleet", "site", "node"] = ""
    target: Annotated[str, Meta(max_length=200)] = ""
    reason: Reason = ""
    force: bool = False
    dry_run: bool = False


class RestartAsk(RequestModel, frozen=True, kw_only=True):
    """A request to restart a node's tailscaled. The node's own settings and limits still apply."""

    node: Annotated[str, Meta(min_length=1, max_length=200)]
    reason: Reason = ""


class DrillsAsk(RequestModel, frozen=True, kw_only=True):
    """A request to rehearse a failover for the pair or site named by `target`, or for the whole fleet."""

    scope: Literal["pair", "site", "fleet"]
    target: Annotated[str, Meta(max_length=200)] = ""
    reason: Reason = ""


class PauseAsk(RequestModel, frozen=True, kw_only=True):
    scope: Literal["fleet", "site", "node"]
    target: Annotated[str, Meta(max_length=200)] = ""
    reason: Reason = ""
    for_s: Annotated[float, Meta(gt=0, le=MAX_PAUSE_S)]


class NoteAsk(RequestModel, frozen=True, kw_only=True):
    text: Annotated[str, Meta(min_length=1, max_length=MAX_REASON_LENGTH)]


class ResolveAsk(RequestModel, frozen=True, kw_only=True):
    # The operator's reason for closing the incident.
    note: Annotated[str, Meta(min_length=1, max_length=MAX_REASON_LENGTH)]


class HealthView(View, frozen=True, kw_only=True):
    status: Literal["ok", "trouble"]
    problems: list[str]
    # Warnings that do not stop the controller from working.
    notes: list[str]


def api_routes(
    operator: Operator, history: HistoryReader, changes: ChangeFeed, checks: CheckListing | None
) -> tuple[HTTPRouteHandler, ...]:
    @get("/fleet", summary="The state of the whole fleet")
    async def fleet() -> FleetView:
        return await read_fleet(operator.snapshot, encoded=True)

    @get("/nodes", sync_to_thread=False, response_headers=[LINK_HEADER], summary="All nodes, by name")
    def nodes(request: ApiRequest, limit: OptionalLimit = None, after: After = None) -> Response[tuple[NodeView, ...]]:
        snapshot = operator.snapshot()
        names, headers = page_of_names(request, snapshot.names, limit, after)
        return Response(tuple(map(snapshot.node, names)), headers=headers)

    @get("/nodes/{name:str}", sync_to_thread=False, summary="One node")
    def node(name: FromPath[str]) -> NodeView:
        snapshot = operator.snapshot()
        return snapshot.node(find_target(snapshot, "node", name))

    @get("/nodes/{name:str}/agent", sync_to_thread=False, summary="The settings of a node's agent")
    def agent(name: FromPath[str]) -> AgentView:
        try:
            return operator.agent(name_key(name))
        except KeyError:
            raise not_found("node", name, operator.snapshot().names) from None

    @get(
        "/links", response_headers=[LINK_HEADER], summary="All pairs of nodes, by name, with their paths from both ends"
    )
    async def links(
        request: ApiRequest, limit: OptionalLimit = None, after: After = None
    ) -> Response[tuple[PairView, ...]]:
        available = {"--".join(pair): pair for pair in operator.snapshot().pairs}
        names, headers = page_of_names(request, [*available], limit, after)
        views = await read_pairs(operator.snapshot, [available[name] for name in names], encoded=True)
        return Response(views, headers=headers)

    @get("/links/{pair:str}", sync_to_thread=False, summary="One pair of nodes")
    def link(pair: FromPath[str]) -> PairView:
        snapshot = operator.snapshot()
        return snapshot.pair(find_pair(snapshot, pair))

    @get("/quorum", sync_to_thread=False, summary="etcd, as each member sees it")
    def quorum() -> QuorumView:
        return operator.snapshot().head.quorum

    @get("/survival", summary="What would remain if the first path, a host or a site failed now")
    async def survival() -> SurvivalView:
        return await operator.survival()

    @get("/nodes/{name:str}/may-reboot", summary="Whether a node may go down now. Waits for new reports, up to 25 s")
    async def may_reboot(
        name: FromPath[str],
        confirm: Annotated[bool, QueryParameter(description="If false, answer at once from the last reports.")] = True,
    ) -> RebootView:
        try:
            return await operator.may_reboot(name_key(name), confirm=confirm)
        except KeyError:
            raise not_found("node", name, operator.snapshot().names) from None

    @get("/kubernetes", sync_to_thread=False, summary="The cluster's Nodes, and where Kubernetes and vagus differ")
    def kubernetes() -> KubernetesView:
        return operator.kubernetes()

    @get("/pauses", sync_to_thread=False, summary="Active pauses")
    def pauses() -> tuple[PauseView, ...]:
        return operator.snapshot().head.pauses

    @get("/events", dependencies=FILTER_DEPENDENCIES, response_headers=[LINK_HEADER], summary="Events, newest first")
    async def events(request: ApiRequest, wanted: HistoryFilterParam) -> Response[list[EventView]]:
        rows = await asyncio.to_thread(history.events, _resolved(operator, wanted))
        return paginate_history(request, [event_view(row) for row in rows], wanted.limit)

    @get(
        "/ledger",
        dependencies=FILTER_DEPENDENCIES,
        response_headers=[LINK_HEADER],
        summary="Decisions, including decisions not to act, newest first",
    )
    async def ledger(request: ApiRequest, wanted: HistoryFilterParam) -> Response[list[DecisionView]]:
        wanted = _resolved(operator, wanted)._replace(accounts=can_see_accounts(request))
        rows = await asyncio.to_thread(history.ledger, wanted)
        return paginate_history(request, [decision_view(row) for row in rows], wanted.limit)

    @get("/timeline", response_headers=[LINK_HEADER], summary="Events and decisions, grouped by occurrence")
    async def timeline(
        request: ApiRequest,
        limit: Limit = 50,
        subject: Subject = None,
        since: Since = None,
        until: Until = None,
        text: Text = None,
    ) -> Response[list[TimelineEntry]]:
        wanted = _resolved(
            operator, HistoryQuery(limit, None, subject, since, until, can_see_accounts(request), text=text)
        )
        page = await asyncio.to_thread(read_timeline, history, wanted, set(operator.snapshot().names))
        return paginate_timeline(request, page._replace(entries=[with_summaries(entry) for entry in page.entries]))

    @get("/why/{subject:path}", summary="Explain the state of a node, pair, link, the quorum or the fleet")
    async def why(subject: FromPath[str]) -> WhyView:
        typed = subject.strip("/ ").lower()
        return await _explain(
            operator, history, _node_with_label(operator.snapshot(), typed) or normalize_subject(typed)
        )

    @post("/switchover", status_code=202, sync_to_thread=False, summary="Move a pair to a path, and hold it there")
    def switchover(request: ApiRequest, data: RequestBody[SwitchoverAsk]) -> LedgerEntry:
        name = _pair_name(operator, data.pair)
        return operator.switchover(name, data.path, who=get_actor(request), reason=data.reason, force=data.force)

    @post("/failback", status_code=202, sync_to_thread=False, summary="Fail a pair back to its first path")
    def failback(request: ApiRequest, data: RequestBody[FailbackAsk]) -> LedgerEntry:
        name = _pair_name(operator, data.pair)
        return operator.failback(name, who=get_actor(request), reason=data.reason)

    @post("/pairs/{pair:str}/approve", status_code=202, sync_to_thread=False, summary="Approve the recommended move")
    def approve(request: ApiRequest, pair: FromPath[str], data: RequestBody[ApproveAsk]) -> LedgerEntry:
        name = _pair_name(operator, pair)
        return operator.approve(name, who=get_actor(request), reason=data.reason)

    @get("/plans", sync_to_thread=False, summary="Running and recent plans, newest first")
    def plans() -> tuple[PlanView, ...]:
        return operator.plans()

    @post(
        "/plans",
        status_code=202,
        sync_to_thread=False,
        request_max_body_size=_MAX_PLAN_BYTES,
        summary="Move several pairs, canary first, or do a dry run",
    )
    def plan(request: ApiRequest, data: RequestBody[PlansAsk]) -> PlanView:
        snapshot = operator.snapshot()
        known = set(map("--".join, snapshot.pairs))
        names = tuple(name if name in known else "--".join(find_pair(snapshot, name)) for name in data.pairs)
        ask = PlanRequest(
            path=data.path,
            pairs=names,
            scope=data.scope,
            target=find_target(snapshot, data.scope, data.target),
            reason=data.reason,
            force=data.force,
            dry_run=data.dry_run,
        )
        return operator.plan(ask, who=get_actor(request))

    @get("/drills", sync_to_thread=False, summary="Running and recent drills, newest first")
    def drills() -> tuple[DrillView, ...]:
        return operator.drills()

    @post("/drills", status_code=202, sync_to_thread=False, summary="Rehearse failover and failback, pair by pair")
    def drill(request: ApiRequest, data: RequestBody[DrillsAsk]) -> DrillView:
        snapshot, target = operator.snapshot(), data.target
        if data.scope == "pair":
            target = "--".join(find_pair(snapshot, target))
        elif data.scope == "site":
            target = find_target(snapshot, "site", target)
        elif data.scope == "fleet" and target:
            raise Refused("target: must be empty when the scope is the fleet")
        return operator.drill(DrillRequest(scope=data.scope, target=target, reason=data.reason), who=get_actor(request))

    @get("/restarts", sync_to_thread=False, summary="Restarts of tailscaled in the last six hours, newest first")
    def restarts() -> tuple[RestartView, ...]:
        return operator.restarts()

    @post("/restarts", status_code=202, sync_to_thread=False, summary="Restart a node's stuck tailscaled")
    def restart_tailscaled(request: ApiRequest, data: RequestBody[RestartAsk]) -> RestartView:
        node = find_target(operator.snapshot(), "node", data.node)
        return operator.restart_tailscaled(node, who=get_actor(request), reason=data.reason)

    @post("/pauses", sync_to_thread=False, summary="Pause automatic moves")
    def pause(request: ApiRequest, data: RequestBody[PauseAsk]) -> PauseView:
        if data.scope == "fleet" and data.target:
            raise Refused("target: must be empty when the scope is the fleet")
        target = find_target(operator.snapshot(), data.scope, data.target)
        return operator.pause(data.scope, target, who=get_actor(request), reason=data.reason, for_s=data.for_s)

    @delete("/pauses/{pause_id:int}", sync_to_thread=False, summary="End a pause")
    def resume(request: ApiRequest, pause_id: FromPath[int]) -> None:
        try:
            operator.resume(pause_id, who=get_actor(request))
        except KeyError:
            available = ", ".join(str(item.id) for item in operator.snapshot().head.pauses) or "none"
            raise NotFoundException(detail=f"no pause {pause_id}; active pauses: {available}") from None

    @get(
        "/incidents",
        dependencies=FILTER_DEPENDENCIES,
        response_headers=[LINK_HEADER],
        summary="Incidents, newest first; open ones with their current state",
    )
    async def incidents(
        request: ApiRequest,
        wanted: HistoryFilterParam,
        show: IncidentSelection = "open",
        overlapping: Overlapping = False,
    ) -> Response[list[IncidentView]]:
        check = checks.find(wanted.subject.strip()) if checks and wanted.subject else None
        wanted = _resolved(operator, wanted)._replace(overlapping=overlapping)
        if check and not wanted.fleet_wide:
            # The name is a check's, and no node has it.
            wanted = wanted._replace(subject=fault_subject(check))
        live = {item.id: item for item in operator.incidents()}
        by_id = dict(live)
        if show == "all":
            by_id = {item.id: item for item in await asyncio.to_thread(history.incidents, wanted)} | live
        newest = sorted(filter(wanted.matches, by_id.values()), key=lambda item: -item.id)
        return paginate_history(request, newest[: wanted.limit], wanted.limit)

    @get("/incidents/{incident_id:int}", summary="One incident, with its timeline")
    async def incident(incident_id: IncidentId) -> IncidentView:
        try:
            return operator.incident(incident_id)
        except KeyError:
            stored = await asyncio.to_thread(history.incident, incident_id)
        if stored is None:
            raise _incident_not_found(operator, incident_id)
        return stored

    @post(
        "/incidents/{incident_id:int}/acknowledge",
        status_code=200,
        sync_to_thread=False,
        summary="Acknowledge an incident",
    )
    def acknowledge(request: ApiRequest, incident_id: IncidentId) -> IncidentView:
        try:
            return operator.acknowledge(incident_id, who=get_actor(request))
        except KeyError:
            raise _incident_not_found(operator, incident_id) from None

    # Without this lock, two notes could be added to the same copy of an archived incident, and one would be lost.
    archive_lock = asyncio.Lock()

    @post("/incidents/{incident_id:int}/note", status_code=200, summary="Add a note to an incident")
    async def note(request: ApiRequest, incident_id: IncidentId, data: RequestBody[NoteAsk]) -> IncidentView:
        with suppress(KeyError):
            return operator.note(incident_id, data.text, who=get_actor(request))
        async with archive_lock:
            stored = await asyncio.to_thread(history.incident, incident_id)
            if stored is None:
                raise _incident_not_found(operator, incident_id)
            return operator.note_archived(stored, data.text, who=get_actor(request))

    @post(
        "/incidents/{incident_id:int}/resolve",
        status_code=200,
        sync_to_thread=False,
        summary="Resolve an incident",
    )
    def resolve(request: ApiRequest, incident_id: IncidentId, data: RequestBody[ResolveAsk]) -> IncidentView:
        try:
            return operator.resolve(incident_id, data.note, who=get_actor(request))
        except KeyError:
            raise _incident_not_found(operator, incident_id) from None

    @get(
        "/stream",
        sync_to_thread=False,
        summary="Server-sent events: fleet, then change, event, ledger, incident, ping; Last-Event-ID resumes",
        media_type="text/event-stream",
        responses={200: ResponseSpec(data_container=str, media_type="text/event-stream", generate_examples=False)},
    )
    def stream(request: ApiRequest) -> ASGIResponse:
        subscriber = StreamSubscriber(
            accepts_gzip="gzip" in request.headers.get("accept-encoding", ""), accounts=can_see_accounts(request)
        )
        try:
            changes.subscribe(subscriber)
        except TooManyStreams:
            raise HTTPException(
                status_code=503, detail="too many streams are open; close some pages or `vagusctl watch`"
            ) from None
        client_marks = parse_marks(request.headers.get("last-event-id", ""))

        async def catch_up() -> None:
            newest, entries = await asyncio.to_thread(read_missed, history, client_marks)
            subscriber.catch_up(client_marks, newest, entries)

        return StreamResponse(changes, subscriber, catch_up, operator.snapshot, request.state.still)

    return (
        *(fleet, nodes, node, agent, links, link, quorum, survival, kubernetes, pauses, events, ledger, why),
        *(timeline, may_reboot),
        *(switchover, failback, approve, plans, plan, drills, drill, pause, resume, stream),
        *(incidents, incident, acknowledge, note, resolve, restarts, restart_tailscaled),
    )


def monitoring_routes(
    operator: Operator,
    changes: ChangeFeed,
    problems: ProblemSource,
    notes: ProblemSource,
    checks: Callable[[], Sequence[ServiceCheckView]],
) -> tuple[HTTPRouteHandler, ...]:
    @get("/healthz", sync_to_thread=False, include_in_schema=False, opt={"public": True})
    def healthz(request: ApiRequest) -> Response[HealthView]:
        current_problems, current_notes = problems(), notes()
        if not is_signed_in(request):
            # The details name channels, nodes, users and files.
            current_problems, current_notes = [_UNNAMED_PROBLEM] if current_problems else [], []
        health = HealthView(
            status="trouble" if current_problems else "ok", problems=current_problems, notes=current_notes
        )
        return Response(health, status_code=503 if current_problems else 200)

    @get("/metrics", include_in_schema=False, media_type=metrics.CONTENT_TYPE)
    async def prometheus() -> bytes:
        current_problems = problems()
        with memory.short_lived_objects():
            fleet, channels = await read_fleet(operator.snapshot), operator.channels()
            usage = {node.name: each for node in fleet.nodes if not node.stale and (each := operator.usage(node.name))}
            return await asyncio.to_thread(
                metrics.render_metrics, fleet, changes.subscribers, len(current_problems), channels, checks(), usage
            )

    return (healthz, prometheus)


async def _explain(operator: Operator, history: HistoryReader, subject: str) -> WhyView:
    """Collect what `vagusctl why` shows about `subject`: its current state, checks, incidents and history.

    Raises `NotFoundException` if the subject is neither in the fleet nor in history.
    """
    snapshot = operator.snapshot()
    fleet, nodes = snapshot.head, set(snapshot.names)
    name, _, path = subject.partition("/")
    pairs: tuple[PairView, ...] = ()
    checks: tuple[CheckView, ...] = ()
    verdicts: list[VerdictView] = []
    timers: tuple[Timer, ...] = ()
    if subject in ("fleet", fleet.fleet, fleet.controller):
        verdicts = [fleet.observer, fleet.quorum.verdict]
        history_subject = None if subject in ("fleet", fleet.fleet) else subject
    elif subject == "quorum":
        verdicts = [fleet.quorum.verdict]
        history_subject = fleet.quorum.verdict.subject
    elif subject in snapshot.names:
        node = snapshot.node(subject)
        verdicts = list(node.verdicts)
        if node.report is not None and node.report.units is not None:
            timers = operator.agent(subject).timers or ()
        pairs = tuple(snapshot.pair(pair) for pair in snapshot.pairs if subject in pair)
        history_subject = subject
    elif "--" not in name:
        # A machine that ran the install command but never reported is not in the fleet. Its only trace is the "add
        # node" entry in the ledger (the audit log).
        entries = await asyncio.to_thread(history.ledger, HistoryQuery(_WHY_HISTORY_LIMIT, subject=subject))
        if not any(entry.action == "add node" for entry in entries):
            raise not_found("node", name, snapshot.names)
        history_subject = subject
    else:
        pair = snapshot.pair(find_pair(snapshot, name))
        verdicts = [item.verdict for item in pair.paths if not path or item.path == path]
        if not verdicts:
            raise not_found("path", path, [item.path for item in pair.paths])
        pairs = (pair,)
        checks = operator.explain(pair.name)
        history_subject = f"{pair.name}/{path}" if path else pair.name
    ledger, events = await asyncio.gather(
        # The ledger records decisions per pair. So if the subject is a single link, look up the link's pair.
        asyncio.to_thread(
            history.ledger, HistoryQuery(_WHY_HISTORY_LIMIT, subject=pairs[0].name if path else history_subject)
        ),
        asyncio.to_thread(history.events, HistoryQuery(_WHY_HISTORY_LIMIT, subject=history_subject)),
    )
    ledger = [entry for entry in ledger if entry.action not in ACCOUNT_ACTIONS]
    wanted = HistoryQuery(_WHY_HISTORY_LIMIT, subject=pairs[0].name if path else history_subject, accounts=False)
    page = await asyncio.to_thread(read_timeline, history, wanted, nodes)
    return WhyView(
        subject=history_subject or subject,
        at=fleet.at,
        verdicts=tuple(verdicts),
        pairs=pairs,
        checks=checks,
        incidents=tuple(
            item for item in operator.incidents() if history_subject is None or is_about(item, history_subject)
        ),
        ledger=ledger,
        events=events,
        timeline=tuple(page.entries),
        timers=timers,
    )


def find_pair(snapshot: Snapshot, name: str) -> Pair:
    """Return the pair that `name` refers to, in any accepted spelling. Raises `NotFoundException` with suggestions."""
    parsed = parse_pair(name.lower())
    if parsed is not None and parsed in snapshot.pairs:
        return parsed
    if name in snapshot.names:
        raise NotFoundException(detail=f"{name} is a node, not a pair; write a pair as {name}--NODE")
    if parsed is not None and parsed[0] != parsed[1] and all(node in snapshot.names for node in parsed):
        raise NotFoundException(detail=f"no pair {name!r}: neither node has the other as a peer")
    raise not_found("pair", name, ["--".join(pair) for pair in snapshot.pairs])


def _pair_name(operator: Operator, name: str) -> str:
    return "--".join(find_pair(operator.snapshot(), name))


def not_found(kind: str, name: str, candidates: Any) -> NotFoundException:
    names = sorted(candidates)
    suggestions = difflib.get_close_matches(name, names, n=3, cutoff=0.5)
    if not suggestions and len(name) >= _MIN_SUBSTRING_LENGTH:
        suggestions = [candidate for candidate in names if name in candidate][:3]
    if suggestions:
        hint = f"did you mean {' or '.join(suggestions)}?"
    elif not names:
        hint = "there are none"
    else:
        shown = names[: max(1, min(10, _MAX_HINT_LENGTH // max(map(len, names))))]
        hint = f"available: {', '.join(shown)}{', …' if len(names) > len(shown) else ''}"
    return NotFoundException(detail=f"no {kind} {name[:100]!r}; {hint}")


def _incident_not_found(operator: Operator, incident_id: int) -> NotFoundException:
    open_ids = ", ".join(str(incident.id) for incident in operator.incidents()[:10]) or "none"
    return NotFoundException(detail=f"no open or recent incident {incident_id}; open incidents: {open_ids}")


def find_target(snapshot: Snapshot, scope: str, typed: str) -> str:
    """Return the site or node name that the user's text `typed` refers to, spelled as in the fleet.

    Raises `NotFoundException` if nothing matches. If the scope is neither a site nor a node, return `typed` unchanged.
    """
    if scope not in ("site", "node"):
        return typed
    candidates = (
        {snapshot.node(name).site for name in snapshot.names} - {""} if scope == "site" else set(snapshot.names)
    )
    if typed in candidates:
        return typed
    for name in sorted(candidates):
        if same_name(name, typed):
            return name
    if scope == "node" and (labelled := _node_with_label(snapshot, typed)):
        return labelled
    raise not_found(scope, typed, candidates)


def _resolved(operator: Operator, wanted: HistoryQuery) -> HistoryQuery:
    """Spell the typed subject as the history stores it. A fleet-wide incident matches only names in the fleet."""
    if not wanted.subject:
        return wanted
    if wanted.subject.startswith(CHECK_PREFIX):
        return wanted._replace(fleet_wide=False)
    snapshot, typed = operator.snapshot(), wanted.subject.strip()
    subject = _node_with_label(snapshot, typed) or normalize_subject(typed.lower())
    is_in_fleet = set(subject.partition("/")[0].split("--")) <= set(snapshot.names)
    if not is_in_fleet:
        with suppress(NotFoundException):
            subject = find_target(snapshot, "site", typed)
    return wanted._replace(subject=subject, fleet_wide=is_in_fleet)


def _node_with_label(snapshot: Snapshot, typed: str) -> str:
    """Return the node that has this label, or "". A node's name and the words of `vagusctl why` come first."""
    if typed in (*snapshot.names, "fleet", "quorum"):
        return ""
    return next((name for name in snapshot.names if fold(node_label(name)) == fold(typed)), "")


def get_actor(request: ApiRequest) -> str:
    return str(request.state.who)
