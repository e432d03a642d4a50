"""The main routes of /api/v1 (fleet state, history and operator commands), plus /metrics and /healthz."""

from __future__ import annotations

import asyncio
import difflib
from collections.abc import Callable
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
from vagus_controller.api.auth import Asked, sees_accounts
from vagus_controller.api.paging import LINK, WANTED, After, Many, Which, by_name, paged
from vagus_controller.api.stream import (
    ChangeFeed,
    Full,
    StreamResponse,
    Subscriber,
    missed,
    parse_marks,
)
from vagus_controller.models.names import name_key, pair_of, same_name, subject_of
from vagus_controller.models.records import (
    LONGEST_PAUSE_S,
    LONGEST_REASON,
    DrillAsk,
    DrillView,
    IncidentView,
    LedgerEntry,
    PauseView,
    PlanAsk,
    PlanView,
    Refused,
    View,
)
from vagus_controller.models.survival import KubernetesView, SurvivalView
from vagus_controller.models.views import (
    ABOUT_PERSONS,
    AgentView,
    CheckView,
    EventEntry,
    FleetView,
    History,
    NodeView,
    Operator,
    Pair,
    PairView,
    QuorumView,
    Snapshot,
    VerdictView,
    Wanted,
    WhyView,
    is_about,
)
from vagus_protocol.messages import Name

Problems = Callable[[], list[str]]

_HISTORY_OF_WHY: Final = 20
_MAX_PAIRS: Final = 1000
# Limits for hints about an unknown name: its minimum length for substring matching, and the maximum length of the list
# of known names. Both are in characters.
_A_PART: Final = 3
_HINT_LETTERS: Final = 200
# Body size limit for a plan, in bytes. It has room for twice `_MAX_PAIRS` names of maximum length, so that a request
# with too many or invalid pairs gets a specific error instead of being rejected for its size.
_MAX_PLAN: Final = 2 * _MAX_PAIRS * 140

Reason = Annotated[str, Meta(max_length=LONGEST_REASON)]
PairName = Annotated[str, Meta(min_length=1, max_length=130)]
IncidentId = Annotated[int, PathParameter(ge=0, le=2**53)]
Show = Annotated[Literal["open", "all"], QueryParameter(description="Open incidents only, or closed ones too.")]


class Ask(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Base class for request bodies. Unknown fields are rejected."""


class SwitchoverAsk(Ask, frozen=True, kw_only=True):
    pair: PairName
    path: Name
    reason: Reason = ""
    # Whether to move even if the path is not proven. This requires a reason.
    force: bool = False


class FailbackAsk(Ask, frozen=True, kw_only=True):
    pair: PairName
    reason: Reason = ""


class ApproveAsk(Ask, frozen=True, kw_only=True):
    reason: Reason = ""


class PlansAsk(Ask, frozen=True, kw_only=True):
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


class DrillsAsk(Ask, frozen=True, kw_only=True):
    """A request to run a drill for the pair or site named by `target`, or for the whole fleet."""

    scope: Literal["pair", "site", "fleet"]
    target: Annotated[str, Meta(max_length=200)] = ""
    reason: Reason = ""


class PauseAsk(Ask, frozen=True, kw_only=True):
    scope: Literal["fleet", "site", "node"]
    target: Annotated[str, Meta(max_length=200)] = ""
    reason: Reason = ""
    for_s: Annotated[float, Meta(gt=0, le=LONGEST_PAUSE_S)]


class NoteAsk(Ask, frozen=True, kw_only=True):
    text: Annotated[str, Meta(min_length=1, max_length=LONGEST_REASON)]


class ResolveAsk(Ask, frozen=True, kw_only=True):
    # The operator's reason for closing the incident.
    note: Annotated[str, Meta(min_length=1, max_length=LONGEST_REASON)]


class Health(View, frozen=True, kw_only=True):
    status: Literal["ok", "trouble"]
    problems: list[str]
    # Warnings that do not stop the controller from working.
    notes: list[str]


def api_routes(operator: Operator, history: History, changes: ChangeFeed) -> tuple[HTTPRouteHandler, ...]:
    @get("/fleet", sync_to_thread=False, summary="The state of the whole fleet")
    def fleet() -> FleetView:
        return operator.fleet()

    @get("/nodes", sync_to_thread=False, response_headers=[LINK], summary="All nodes, by name")
    def nodes(request: Asked, limit: Many = None, after: After = None) -> Response[tuple[NodeView, ...]]:
        snapshot = operator.snapshot()
        return by_name(request, snapshot.names, snapshot.node, limit, after)

    @get("/nodes/{name:str}", sync_to_thread=False, summary="One node")
    def node(name: FromPath[str]) -> NodeView:
        snapshot = operator.snapshot()
        return snapshot.node(find_target(snapshot, "node", name))

    @get("/nodes/{name:str}/agent", sync_to_thread=False, summary="The settings of a node's agent")
    def agent(name: FromPath[str]) -> AgentView:
        try:
            return operator.agent(name_key(name))
        except KeyError:
            raise unknown("node", name, operator.snapshot().names) from None

    @get(
        "/links",
        sync_to_thread=False,
        response_headers=[LINK],
        summary="All pairs of nodes, by name, with their paths from both ends",
    )
    def links(request: Asked, limit: Many = None, after: After = None) -> Response[tuple[PairView, ...]]:
        snapshot = operator.snapshot()
        known = {"--".join(pair): pair for pair in snapshot.pairs}
        return by_name(request, [*known], lambda name: snapshot.pair(known[name]), limit, after)

    @get("/links/{pair:str}", sync_to_thread=False, summary="One pair of nodes")
    def link(pair: FromPath[str]) -> PairView:
        snapshot = operator.snapshot()
        return snapshot.pair(find_pair(snapshot, pair))

    @get("/quorum", sync_to_thread=False, summary="etcd, as each member sees it")
    def quorum() -> QuorumView:
        return operator.snapshot().head.quorum

    @get("/survival", summary="What would remain if the overlay, a host or a site failed now")
    async def survival() -> SurvivalView:
        return await operator.survival()

    @get("/kubernetes", sync_to_thread=False, summary="The cluster's Nodes, and where Kubernetes and vagus differ")
    def kubernetes() -> KubernetesView:
        return operator.kubernetes()

    @get("/pauses", sync_to_thread=False, summary="Active pauses")
    def pauses() -> tuple[PauseView, ...]:
        return operator.snapshot().head.pauses

    @get("/events", dependencies=WANTED, response_headers=[LINK], summary="Events, newest first")
    async def events(request: Asked, wanted: Which) -> Response[list[EventEntry]]:
        return paged(request, await asyncio.to_thread(history.events, wanted), wanted.limit)

    @get(
        "/ledger",
        dependencies=WANTED,
        response_headers=[LINK],
        summary="Decisions, including decisions not to act, newest first",
    )
    async def ledger(request: Asked, wanted: Which) -> Response[list[LedgerEntry]]:
        wanted = wanted._replace(accounts=sees_accounts(request))
        return paged(request, await asyncio.to_thread(history.ledger, wanted), wanted.limit)

    @get("/why/{subject:path}", summary="Explain the state of a node, pair, link, the quorum or the fleet")
    async def why(subject: FromPath[str]) -> WhyView:
        return await _why(operator, history, subject_of(subject.strip("/ ").lower()))

    @post("/switchover", status_code=202, sync_to_thread=False, summary="Move a pair to a path, and hold it there")
    def switchover(request: Asked, data: RequestBody[SwitchoverAsk]) -> LedgerEntry:
        name = _pair_name(operator, data.pair)
        return operator.switchover(name, data.path, who=who_asks(request), reason=data.reason, force=data.force)

    @post("/failback", status_code=202, sync_to_thread=False, summary="Fail a pair back to its primary path")
    def failback(request: Asked, data: RequestBody[FailbackAsk]) -> LedgerEntry:
        name = _pair_name(operator, data.pair)
        return operator.failback(name, who=who_asks(request), reason=data.reason)

    @post("/pairs/{pair:str}/approve", status_code=202, sync_to_thread=False, summary="Approve the recommended move")
    def approve(request: Asked, pair: FromPath[str], data: RequestBody[ApproveAsk]) -> LedgerEntry:
        name = _pair_name(operator, pair)
        return operator.approve(name, who=who_asks(request), reason=data.reason)

    @get("/plans", sync_to_thread=False, summary="Running and recent plans, newest first")
    def plans() -> tuple[PlanView, ...]:
        return operator.plans()

    @post(
        "/plans",
        status_code=202,
        sync_to_thread=False,
        request_max_body_size=_MAX_PLAN,
        summary="Move several pairs, canary first, or do a dry run",
    )
    def plan(request: Asked, data: RequestBody[PlansAsk]) -> PlanView:
        snapshot = operator.snapshot()
        names = tuple("--".join(find_pair(snapshot, name)) for name in data.pairs)
        ask = PlanAsk(
            path=data.path,
            pairs=names,
            scope=data.scope,
            target=find_target(snapshot, data.scope, data.target),
            reason=data.reason,
            force=data.force,
            dry_run=data.dry_run,
        )
        return operator.plan(ask, who=who_asks(request))

    @get("/drills", sync_to_thread=False, summary="Running and recent drills, newest first")
    def drills() -> tuple[DrillView, ...]:
        return operator.drills()

    @post("/drills", status_code=202, sync_to_thread=False, summary="Rehearse failover and failback, pair by pair")
    def drill(request: Asked, data: RequestBody[DrillsAsk]) -> DrillView:
        snapshot, target = operator.snapshot(), data.target
        if data.scope == "pair":
            target = "--".join(find_pair(snapshot, target))
        elif data.scope == "site":
            target = find_target(snapshot, "site", target)
        elif data.scope == "fleet" and target:
            raise Refused("target: must be empty when the scope is the fleet")
        return operator.drill(DrillAsk(scope=data.scope, target=target, reason=data.reason), who=who_asks(request))

    @post("/pauses", sync_to_thread=False, summary="Pause automatic moves")
    def pause(request: Asked, data: RequestBody[PauseAsk]) -> PauseView:
        if data.scope == "fleet" and data.target:
            raise Refused("target: must be empty when the scope is the fleet")
        target = find_target(operator.snapshot(), data.scope, data.target)
        return operator.pause(data.scope, target, who=who_asks(request), reason=data.reason, for_s=data.for_s)

    @delete("/pauses/{pause_id:int}", sync_to_thread=False, summary="End a pause")
    def resume(request: Asked, pause_id: FromPath[int]) -> None:
        try:
            operator.resume(pause_id, who=who_asks(request))
        except KeyError:
            known = ", ".join(str(each.id) for each in operator.snapshot().head.pauses) or "none"
            raise NotFoundException(detail=f"no pause {pause_id}; active pauses: {known}") from None

    @get(
        "/incidents",
        dependencies=WANTED,
        response_headers=[LINK],
        summary="Incidents, newest first; open ones with their current state",
    )
    async def incidents(request: Asked, wanted: Which, show: Show = "open") -> Response[list[IncidentView]]:
        live = {each.id: each for each in operator.incidents()}
        found = dict(live)
        if show == "all":
            found = {each.id: each for each in await asyncio.to_thread(history.incidents, wanted)} | live
        newest = sorted(filter(wanted.takes, found.values()), key=lambda each: -each.id)
        return paged(request, newest[: wanted.limit], wanted.limit)

    @get("/incidents/{incident_id:int}", summary="One incident, with its timeline")
    async def incident(incident_id: IncidentId) -> IncidentView:
        try:
            return operator.incident(incident_id)
        except KeyError:
            kept = await asyncio.to_thread(history.incident, incident_id)
        if kept is None:
            raise _no_incident(operator, incident_id)
        return kept

    @post(
        "/incidents/{incident_id:int}/acknowledge",
        status_code=200,
        sync_to_thread=False,
        summary="Acknowledge an incident",
    )
    def acknowledge(request: Asked, incident_id: IncidentId) -> IncidentView:
        try:
            return operator.acknowledge(incident_id, who=who_asks(request))
        except KeyError:
            raise _no_incident(operator, incident_id) from None

    @post(
        "/incidents/{incident_id:int}/note", status_code=200, sync_to_thread=False, summary="Add a note to an incident"
    )
    def note(request: Asked, incident_id: IncidentId, data: RequestBody[NoteAsk]) -> IncidentView:
        try:
            return operator.note(incident_id, data.text, who=who_asks(request))
        except KeyError:
            raise _no_incident(operator, incident_id) from None

    @post(
        "/incidents/{incident_id:int}/resolve",
        status_code=200,
        sync_to_thread=False,
        summary="Resolve an incident",
    )
    def resolve(request: Asked, incident_id: IncidentId, data: RequestBody[ResolveAsk]) -> IncidentView:
        try:
            return operator.resolve(incident_id, data.note, who=who_asks(request))
        except KeyError:
            raise _no_incident(operator, incident_id) from None

    @get(
        "/stream",
        sync_to_thread=False,
        summary="Server-sent events: fleet, then change, event, ledger, incident, ping; Last-Event-ID resumes",
        media_type="text/event-stream",
        responses={200: ResponseSpec(data_container=str, media_type="text/event-stream", generate_examples=False)},
    )
    def stream(request: Asked) -> ASGIResponse:
        subscriber = Subscriber(
            packs="gzip" in request.headers.get("accept-encoding", ""), accounts=sees_accounts(request)
        )
        try:
            changes.subscribe(subscriber)
        except Full:
            raise HTTPException(
                status_code=503, detail="too many streams are open; close some pages or `vagusctl watch`"
            ) from None
        seen = parse_marks(request.headers.get("last-event-id", ""))

        async def catch_up() -> None:
            newest, entries = await asyncio.to_thread(missed, history, seen)
            subscriber.catch_up(seen, newest, entries)

        return StreamResponse(changes, subscriber, catch_up, operator.snapshot, request.state.still)

    return (
        *(fleet, nodes, node, agent, links, link, quorum, survival, kubernetes, pauses, events, ledger, why),
        *(switchover, failback, approve, plans, plan, drills, drill, pause, resume, stream),
        *(incidents, incident, acknowledge, note, resolve),
    )


def other_routes(
    operator: Operator, changes: ChangeFeed, problems: Problems, notes: Problems
) -> tuple[HTTPRouteHandler, ...]:
    @get("/healthz", sync_to_thread=False, include_in_schema=False, opt={"public": True})
    def healthz() -> Response[Health]:
        found = problems()
        health = Health(status="trouble" if found else "ok", problems=found, notes=notes())
        return Response(health, status_code=503 if found else 200)

    @get("/metrics", include_in_schema=False, media_type=metrics.CONTENT_TYPE)
    async def prometheus() -> bytes:
        found = problems()
        fleet, told = operator.fleet(), operator.channels()
        return await asyncio.to_thread(metrics.exposition, fleet, changes.subscribers, len(found), told)

    return (healthz, prometheus)


async def _why(operator: Operator, history: History, subject: str) -> WhyView:
    """Collect the verdicts, checks, incidents and history that explain the state of `subject`.

    Raises `NotFoundException` if the subject is neither in the fleet nor in history.
    """
    snapshot = operator.snapshot()
    fleet = snapshot.head
    name, _, path = subject.partition("/")
    pairs: tuple[PairView, ...] = ()
    checks: tuple[CheckView, ...] = ()
    verdicts: list[VerdictView] = []
    if subject in ("fleet", fleet.fleet, fleet.controller):
        verdicts = [fleet.observer, fleet.quorum.verdict]
        asked = None if subject in ("fleet", fleet.fleet) else subject
    elif subject == "quorum":
        verdicts = [fleet.quorum.verdict]
        asked = fleet.quorum.verdict.subject
    elif subject in snapshot.names:
        node = snapshot.node(subject)
        verdicts = list(node.verdicts)
        pairs = tuple(snapshot.pair(pair) for pair in snapshot.pairs if subject in pair)
        asked = subject
    elif "--" not in name:
        # A machine that ran a join line but never reported appears only in the ledger.
        told = await asyncio.to_thread(history.ledger, Wanted(_HISTORY_OF_WHY, subject=subject))
        if not any(entry.action == "add node" for entry in told):
            raise unknown("node", name, snapshot.names)
        asked = subject
    else:
        pair = snapshot.pair(find_pair(snapshot, name))
        verdicts = [each.verdict for each in pair.paths if not path or each.path == path]
        if not verdicts:
            raise unknown("path", path, [each.path for each in pair.paths])
        pairs = (pair,)
        checks = operator.explain(pair.name)
        asked = f"{pair.name}/{path}" if path else pair.name
    ledger, events = await asyncio.gather(
        # The ledger records decisions per pair, not per path.
        asyncio.to_thread(history.ledger, Wanted(_HISTORY_OF_WHY, subject=pairs[0].name if path else asked)),
        asyncio.to_thread(history.events, Wanted(_HISTORY_OF_WHY, subject=asked)),
    )
    ledger = [entry for entry in ledger if entry.action not in ABOUT_PERSONS]
    return WhyView(
        subject=asked or subject,
        at=fleet.at,
        verdicts=tuple(verdicts),
        pairs=pairs,
        checks=checks,
        incidents=tuple(each for each in operator.incidents() if asked is None or is_about(each, asked)),
        ledger=ledger,
        events=events,
    )


def find_pair(snapshot: Snapshot, name: str) -> Pair:
    """Return the pair that `name` refers to, in any accepted spelling. Raises `NotFoundException` with suggestions."""
    wanted = pair_of(name.lower())
    if wanted is not None and wanted in snapshot.pairs:
        return wanted
    if name in snapshot.names:
        raise NotFoundException(detail=f"{name} is a node, not a pair; write a pair as {name}--NODE")
    if wanted is not None and wanted[0] != wanted[1] and all(node in snapshot.names for node in wanted):
        raise NotFoundException(detail=f"no pair {name!r}: neither node has the other as a peer")
    raise unknown("pair", name, ["--".join(pair) for pair in snapshot.pairs])


def _pair_name(operator: Operator, name: str) -> str:
    return "--".join(find_pair(operator.snapshot(), name))


def unknown(what: str, name: str, known: Any) -> NotFoundException:
    names = sorted(known)
    near = difflib.get_close_matches(name, names, n=3, cutoff=0.5)
    if not near and len(name) >= _A_PART:
        near = [each for each in names if name in each][:3]
    if near:
        hint = f"did you mean {' or '.join(near)}?"
    elif not names:
        hint = "there are none"
    else:
        shown = names[: max(1, min(10, _HINT_LETTERS // max(map(len, names))))]
        hint = f"available: {', '.join(shown)}{', …' if len(names) > len(shown) else ''}"
    return NotFoundException(detail=f"no {what} {name[:100]!r}; {hint}")


def _no_incident(operator: Operator, incident_id: int) -> NotFoundException:
    known = ", ".join(str(each.id) for each in operator.incidents()[:10]) or "none"
    return NotFoundException(detail=f"no open or recent incident {incident_id}; open incidents: {known}")


def find_target(snapshot: Snapshot, scope: str, typed: str) -> str:
    """Return the fleet's own spelling of a site or node name. Raises `NotFoundException` if there is no match.

    For any other scope, return `typed` unchanged.
    """
    if scope not in ("site", "node"):
        return typed
    known = {snapshot.node(name).site for name in snapshot.names} - {""} if scope == "site" else set(snapshot.names)
    if typed in known:
        return typed
    for name in sorted(known):
        if same_name(name, typed):
            return name
    raise unknown(scope, typed, known)


def who_asks(request: Asked) -> str:
    return str(request.state.who)
