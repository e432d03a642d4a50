"""Routes for settings that change at run time: /api/v1/windows, /mutes, /thresholds, /health-rules and /settings."""

from __future__ import annotations

from typing import Annotated, Literal

from litestar import delete, get, patch, post, put
from litestar.exceptions import NotFoundException
from litestar.handlers import HTTPRouteHandler
from litestar.params import FromPath, QueryParameter, RequestBody
from msgspec import Meta
from msgspec.structs import asdict, replace

from vagus_controller.api.auth import ApiRequest, get_identity, require_manager
from vagus_controller.api.routes import RequestModel, find_target, get_actor, not_found
from vagus_controller.checks.editor import CheckEditor
from vagus_controller.checks.listing import CheckListing, fault_subject
from vagus_controller.config import HealthRule, Threshold, Window, with_limits
from vagus_controller.core.detect.machine.text import coverage
from vagus_controller.models.hours import zones
from vagus_controller.models.records import MAX_PAUSE_S, MAX_REASON_LENGTH, Refused, View
from vagus_controller.models.silences import SilenceView
from vagus_controller.models.views import NodeLimitsView, Operator, WindowView
from vagus_controller.settings.loader import canonical_window, validation_errors
from vagus_controller.settings.store import Scope, SettingsStore
from vagus_controller.settings.targets import unmatched_checks, unmatched_warnings
from vagus_controller.views.limits import node_limits
from vagus_controller.views.silences import silenced
from vagus_controller.views.timeline_rows import settings_change
from vagus_protocol.messages import Mute
from vagus_protocol.metrics import LIMITS
from vagus_protocol.units import is_watched
from vagus_runtime.config import Section

Target = Annotated[str, Meta(max_length=200)]
_MutedName = Annotated[str | None, QueryParameter(max_length=200, description="The name of the muted target.")]


class WindowAsk(RequestModel, frozen=True, kw_only=True):
    """A request to add a maintenance window, with the fields of `[[failover.windows]]`."""

    at: Annotated[str, Meta(min_length=1, max_length=200)]
    reason: Annotated[str, Meta(min_length=1, max_length=MAX_REASON_LENGTH)]
    scope: Literal["fleet", "site", "node", "check"] = "fleet"
    target: Target = ""


class MuteAsk(RequestModel, frozen=True, kw_only=True):
    """A request to hold back notifications for `for_s` seconds. It replaces the target's earlier mute."""

    scope: Scope
    target: Target = ""
    for_s: Annotated[float, Meta(gt=0, le=MAX_PAUSE_S)]


class _ScopeAsk(RequestModel, frozen=True, kw_only=True):
    scope: Literal["fleet", "site", "node"] = "fleet"
    target: Target = ""


class ThresholdAsk(with_limits(_ScopeAsk), frozen=True, kw_only=True):  # type: ignore[misc, call-arg]
    """A request to set alert thresholds, with the fields of `[[thresholds]]`.

    If a value is omitted or null, a node inherits it from its site, and a site inherits it from the fleet.
    """


class LimitsAsk(_ScopeAsk, frozen=True, kw_only=True):
    """A request to change some thresholds. `limits` maps keys of `[[thresholds]]` to values, and null removes one."""

    limits: Annotated[dict[str, float | None], Meta(min_length=1)]


class _ScopeView(View, frozen=True, kw_only=True):
    scope: Literal["fleet", "site", "node"]
    target: str


class ThresholdView(with_limits(_ScopeView, required=True), frozen=True, kw_only=True):  # type: ignore[misc, call-arg]
    """The alert thresholds that are set for one node, one site or the whole fleet.

    If `in_file` is true, they come from the settings file and can only be changed there.
    """

    in_file: bool


class HealthRuleAsk(_ScopeAsk, frozen=True, kw_only=True):
    """A request to set a rule, with the fields of `[[health]]`. The action "reset" removes the rule."""

    name: Annotated[str, Meta(min_length=1, max_length=300)]
    action: Literal["ignore", "require", "reset"]


class HealthRuleView(_ScopeView, frozen=True, kw_only=True):
    """A rule that ignores a subject or requires a service. If `in_file` is true, it comes from the settings file."""

    name: str
    action: Literal["ignore", "require"]
    in_file: bool
    # Says which faults the rule ignores. It is "" for a required service.
    covers: str = ""


class VersionView(View, frozen=True, kw_only=True):
    """A version of the settings changed at runtime, saved at `at`. `what` describes the change.

    `summary` is the same description, with labels and units in place of the keys of settings.
    """

    number: int
    at: float
    who: str
    what: str
    summary: str = ""


class TomlView(View, frozen=True, kw_only=True):
    """The settings changed at runtime, as TOML tables to append to the settings file; "" if there are none."""

    toml: str


class RestoreAsk(RequestModel, frozen=True, kw_only=True):
    # The version to restore. 0 discards all runtime changes, leaving only the settings file.
    version: Annotated[int, Meta(ge=0, le=2**53)]
    # The newest version that the caller has seen. If there is a newer one, the request is refused.
    newest: Annotated[int, Meta(ge=0, le=2**53)] | None = None


def settings_routes(
    operator: Operator, settings: SettingsStore, checks: CheckEditor | None, listing: CheckListing | None
) -> tuple[HTTPRouteHandler, ...]:
    @get("/windows", sync_to_thread=False, summary="All maintenance windows")
    def windows() -> tuple[WindowView, ...]:
        return settings.windows()

    @get("/time-zones", sync_to_thread=True, summary="Time zones that windows and quiet hours can name")
    def time_zones() -> tuple[str, ...]:
        return tuple(zones().values())

    @post("/windows", summary="Add a maintenance window")
    async def add_window(request: ApiRequest, data: RequestBody[WindowAsk]) -> WindowView:
        window = Window(at=data.at, reason=data.reason.strip(), scope=data.scope, target=data.target)
        validate_section(window)
        is_check = data.scope == "check"
        target = (
            _find_check(listing, data.target) if is_check else find_target(operator.snapshot(), data.scope, data.target)
        )
        return await settings.add_window(replace(canonical_window(window), target=target), who=get_actor(request))

    @delete("/windows/{window_id:int}", summary="Remove a maintenance window (except those in the settings file)")
    async def remove_window(request: ApiRequest, window_id: FromPath[int]) -> None:
        try:
            await settings.remove_window(window_id, who=get_actor(request))
        except KeyError:
            removable_ids = ", ".join(str(entry.id) for entry in settings.windows() if entry.id is not None) or "none"
            raise NotFoundException(
                detail=f"no removable window {window_id}; removable windows: {removable_ids}. To remove one that is "
                "in the settings file, edit that file"
            ) from None

    @get("/thresholds", sync_to_thread=False, summary="Warning thresholds for nodes and links")
    def thresholds() -> tuple[ThresholdView, ...]:
        return tuple(
            ThresholdView(**asdict(entry), in_file=settings.has_file_threshold(entry.scope, entry.target))
            for entry in settings.config.thresholds
        )

    @put(
        "/thresholds",
        status_code=204,
        summary="Set the thresholds of the fleet, a site or a node; with no value, remove them",
    )
    async def set_threshold(request: ApiRequest, data: RequestBody[ThresholdAsk]) -> None:
        threshold = Threshold(**asdict(data))
        if not threshold.limits:
            await settings.remove_threshold(data.scope, data.target, who=get_actor(request))
            return
        validate_section(threshold)
        threshold = replace(threshold, target=find_target(operator.snapshot(), data.scope, data.target))
        await settings.set_threshold(threshold, who=get_actor(request))

    @get("/settings/versions", sync_to_thread=False, summary="History of settings changed at runtime, newest first")
    def versions() -> list[VersionView]:
        return _version_views(settings)

    @get("/settings/warnings", sync_to_thread=False, summary="Settings that match nothing, or cannot be used")
    def warnings() -> list[str]:
        snapshot = operator.snapshot()
        sites = {name: snapshot.node(name).site for name in snapshot.names}
        known = [
            name
            for each in (listing.current() if listing else ())
            for name in (each.name, each.id, fault_subject(each))
        ]
        unmatched = (*unmatched_warnings(settings.config, sites), *unmatched_checks(settings.config, known))
        return [*settings.problems, *settings.notes, *unmatched]

    @get("/settings/toml", sync_to_thread=False, summary="Settings changed at runtime, as TOML for the settings file")
    def toml(request: ApiRequest) -> TomlView:
        """Only operators get the checks, because a URL may contain a token."""
        is_operator = get_identity(request).role == "operator"
        return TomlView(toml=settings.toml(checks.exported() if checks and is_operator else ()))

    @post("/settings/restore", status_code=200, summary="Restore an earlier version of the settings")
    async def restore(request: ApiRequest, data: RequestBody[RestoreAsk]) -> list[VersionView]:
        try:
            await settings.restore(
                data.version, who=get_actor(request), authorize=lambda: require_manager(request), newest=data.newest
            )
        except KeyError:
            raise not_found("version", str(data.version), [str(entry.number) for entry in settings.versions]) from None
        return _version_views(settings)

    return (
        *(thresholds, set_threshold),
        *_limit_routes(operator, settings),
        *_health_routes(operator, settings),
        *_mute_routes(operator, settings),
        *(windows, time_zones, add_window, remove_window, versions, warnings, toml, restore),
    )


def _find_check(listing: CheckListing | None, typed: str) -> str:
    """Return the subject of the check's faults, which outlasts a rename."""
    if listing and (view := listing.find(typed)):
        return fault_subject(view)
    raise not_found("check", typed, {each.name for each in listing.current()} if listing else ())


def _limit_routes(operator: Operator, settings: SettingsStore) -> tuple[HTTPRouteHandler, ...]:
    @get("/nodes/{name:str}/thresholds", sync_to_thread=False, summary="A node's thresholds, with their defaults")
    def node_thresholds(name: FromPath[str]) -> NodeLimitsView:
        snapshot = operator.snapshot()
        node = snapshot.node(find_target(snapshot, "node", name))
        in_file = settings.has_file_threshold("node", node.name)
        return NodeLimitsView(limits=node_limits(settings.config, node), in_file=in_file)

    @patch("/thresholds", status_code=204, summary="Change some thresholds of a target, and keep its others")
    async def change_thresholds(request: ApiRequest, data: RequestBody[LimitsAsk]) -> None:
        keys = [limit.key for limit in LIMITS]
        if unknown := data.limits.keys() - keys:
            raise Refused(f"limits: unknown key {min(unknown)[:60]!r}; the keys are {', '.join(keys)}")
        if data.scope == "fleet" and data.target:
            raise Refused("target: must be empty when the scope is the fleet")
        target = find_target(operator.snapshot(), data.scope, data.target)
        threshold = Threshold(scope=data.scope, target=target, **data.limits)
        if threshold.limits:
            validate_section(threshold)
        await settings.change_limits(data.scope, target, data.limits, who=get_actor(request))

    return node_thresholds, change_thresholds


def _mute_routes(operator: Operator, settings: SettingsStore) -> tuple[HTTPRouteHandler, ...]:
    @get("/silences", sync_to_thread=False, summary="All that holds back notifications now")
    def silences() -> list[SilenceView]:
        return list(silenced(operator.snapshot().head, settings.config))

    @get("/mutes", sync_to_thread=False, summary="Active mutes of the fleet, sites and nodes")
    def mutes() -> tuple[Mute, ...]:
        return operator.snapshot().head.mutes

    @post("/mutes", summary="Hold back notifications for a while, and leave failover on")
    async def mute(request: ApiRequest, data: RequestBody[MuteAsk]) -> Mute:
        if data.scope == "fleet" and data.target:
            raise Refused("target: must be empty when the scope is the fleet")
        target = find_target(operator.snapshot(), data.scope, data.target)
        return await settings.mute(data.scope, target, data.for_s, who=get_actor(request))

    @delete("/mutes", summary="End the mute of a node or a site, or else that of the whole fleet")
    async def unmute(request: ApiRequest, node: _MutedName = None, site: _MutedName = None) -> None:
        if node is not None and site is not None:
            raise Refused("node: cannot be combined with site; omit one")
        scope: Scope = "node" if node is not None else "site" if site is not None else "fleet"
        await settings.unmute(scope, node or site or "", who=get_actor(request))

    return silences, mutes, mute, unmute


def _health_routes(operator: Operator, settings: SettingsStore) -> tuple[HTTPRouteHandler, ...]:
    @get("/health-rules", sync_to_thread=False, summary="Ignored units and mounts, and services that must be running")
    def health_rules() -> tuple[HealthRuleView, ...]:
        in_file = settings.file_config.health
        return tuple(
            HealthRuleView(
                **asdict(rule), in_file=rule in in_file, covers=coverage(rule.name) * (rule.action == "ignore")
            )
            for rule in settings.config.health
        )

    @put("/health-rules", status_code=204, summary="Ignore a unit or a mount, require a service, or remove such a rule")
    async def set_health_rule(request: ApiRequest, data: RequestBody[HealthRuleAsk]) -> None:
        rule = HealthRule(scope=data.scope, target=data.target, name=data.name)
        if data.action == "reset":
            await settings.remove_health_rule(rule, who=get_actor(request))
            return
        rule = replace(rule, action=data.action)
        validate_section(rule)
        if rule.action == "require" and not is_watched(rule.name):
            raise Refused(f"vagus cannot watch {rule.name}, because it belongs to one login, command or container")
        rule = replace(rule, target=find_target(operator.snapshot(), data.scope, data.target))
        await settings.set_health_rule(rule, who=get_actor(request))

    return health_rules, set_health_rule


def _version_views(settings: SettingsStore) -> list[VersionView]:
    return [
        VersionView(
            number=version.number,
            at=version.at,
            who=version.who,
            what=version.what,
            summary=settings_change(version.what, settings.facts_of(version)),
        )
        for version in settings.versions[::-1]
    ]


def validate_section(table: Section) -> None:
    if errors := validation_errors(table):
        raise Refused("; ".join(errors))
