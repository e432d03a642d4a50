"""Routes that list, try, add, change and remove the checks of services."""

from __future__ import annotations

import asyncio
from typing import Annotated, Final

from litestar import delete, get, patch, post
from litestar.exceptions import HTTPException
from litestar.handlers import HTTPRouteHandler
from litestar.params import FromPath, QueryParameter, RequestBody
from msgspec import UNSET, Meta, UnsetType
from msgspec.structs import asdict

from vagus_controller.api.auth import ApiRequest, get_identity
from vagus_controller.api.routes import RequestModel, not_found
from vagus_controller.checks.editor import CheckEditor
from vagus_controller.checks.listing import CheckListing
from vagus_controller.joining.naming import holder_of
from vagus_controller.models.labels import node_label
from vagus_controller.models.names import fold
from vagus_controller.models.records import Refused
from vagus_controller.models.service_checks import (
    CheckDetailView,
    CheckTrialView,
    ServiceCheckView,
    StoredCheck,
    UptimeRange,
)
from vagus_controller.models.views import HistoryQuery, HistoryReader
from vagus_controller.settings.check_definition import new_token, with_changes
from vagus_protocol.checks import split_text

_MAX_MUTE_S: Final = 30 * 86_400
# The number of events that are searched for outages without spans. Each has two.
_EVENTS: Final = 100

Period = Annotated[UptimeRange, QueryParameter(name="range", description="The period of `uptime` and `slots`.")]
CheckId = Annotated[
    str, QueryParameter(name="id", description="Act on the check with this ID, whichever check has the name now.")
]


class _TargetFields(RequestModel, frozen=True, kw_only=True):
    node: str = ""
    accept_self_signed: bool = False
    certificate: str = ""
    status: int | None = None
    text: str = ""
    timeout_s: float | None = None
    headers: tuple[str, ...] | None = None


class CheckTrialAsk(_TargetFields, frozen=True, kw_only=True):
    """A check to run once. `target` is a URL, HOST:PORT, ping://HOST or dns://SERVER/NAME.

    Without a `node`, vagus chooses one. Without an expected HTTP `status`, redirects are followed, and any status below
    400 passes. The page must contain `text`. `certificate` is the fingerprint of the self-signed certificate to accept,
    as a trial returns it. Without it, the first certificate that the check sees is accepted. A URL may have
    user:password@, and `headers` are lines such as "X-Api-Key: 123". Without either, the trial uses the login of the
    check with the ID `login_of`.
    """

    name: str = "trial"
    target: str
    login_of: str = ""


class CheckAsk(_TargetFields, frozen=True, kw_only=True):
    """A new check, with the fields of a trial. A `public` check shows its name, state and uptime on /status.

    A push check has no `target`, but `interval_s`, or a cron `schedule` with its `timezone`. A push may be `grace_s`
    seconds late.
    """

    name: str
    target: str = ""
    interval_s: float | None = None
    schedule: str = ""
    timezone: str = ""
    grace_s: float | None = None
    public: bool = False
    critical: bool = False


class CheckChangeAsk(RequestModel, frozen=True, kw_only=True):
    """New values for a check. A field that is left out stays as it is. An empty `node` lets vagus choose one.

    `headers`, or a `target` with user:password@, replace the whole login. An empty list removes it. `new_token` gives a
    push check a new URL, and ends the old one.
    """

    name: str | UnsetType = UNSET
    target: str | UnsetType = UNSET
    node: str | UnsetType = UNSET
    accept_self_signed: bool | UnsetType = UNSET
    certificate: str | UnsetType = UNSET
    status: int | UnsetType | None = UNSET
    text: str | UnsetType = UNSET
    timeout_s: float | UnsetType | None = UNSET
    public: bool | UnsetType = UNSET
    critical: bool | UnsetType = UNSET
    headers: tuple[str, ...] | UnsetType = UNSET
    interval_s: float | UnsetType | None = UNSET
    schedule: str | UnsetType = UNSET
    timezone: str | UnsetType = UNSET
    grace_s: float | UnsetType | None = UNSET
    new_token: bool | UnsetType = UNSET
    # Hold back the check's notifications for this many seconds. 0 ends a mute.
    mute_s: Annotated[float, Meta(ge=0, le=_MAX_MUTE_S)] | UnsetType = UNSET


def find_check(listing: CheckListing | None, typed: str) -> ServiceCheckView:
    if view := listing and listing.find(typed):
        return view
    raise not_found("check", typed, [each.name for each in listing.current()] if listing else [])


def check_routes(
    listing: CheckListing | None, editor: CheckEditor | None, history: HistoryReader
) -> tuple[HTTPRouteHandler, ...]:
    def enabled() -> CheckEditor:
        if editor is None:
            raise Refused("changing checks is not enabled on this controller")
        return editor

    def views(period: UptimeRange = "24h", *, shows_targets: bool = True) -> list[ServiceCheckView]:
        return listing.with_history(period, shows_targets=shows_targets) if listing else []

    def view_of(name: str) -> ServiceCheckView:
        return next(view for view in views() if view.name == name and not view.in_file)

    def find(typed: str, check_id: str = "") -> str:
        names = enabled().checks
        if check_id:
            if (present := enabled().name_of(check_id)) is None:
                raise HTTPException(status_code=404, detail="this check has been removed")
            return present
        if name := typed if typed in names else next((name for name in names if fold(name) == fold(typed)), ""):
            return name
        if own := next((view for view in views() if fold(view.name) == fold(typed)), None):
            raise Refused(f'the check "{own.name}" is set in agent.toml on {node_label(own.node)}: change it there')
        raise not_found("check", typed, names)

    def find_node(typed: str) -> str:
        labels = enabled().labels()
        if not typed or typed in labels:
            return typed
        if node := holder_of(typed, labels):
            return node
        raise not_found("node", typed, labels)

    def stored(data: CheckTrialAsk | CheckAsk, login_of: str = "") -> StoredCheck:
        fields = {field: value for field, value in asdict(data).items() if field not in ("name", "login_of")}
        blank = StoredCheck(login=enabled().checks[find("", login_of)].login if login_of else None)
        return with_changes(blank, fields | {"node": find_node(data.node), "pinned": bool(data.node)})

    @get("/checks", sync_to_thread=False, summary="The checks, with their state, response time and uptime")
    def list_checks(request: ApiRequest, period: Period = "24h") -> list[ServiceCheckView]:
        return views(period, shows_targets=get_identity(request).role == "operator")

    @get("/checks/{name:str}", summary="One check by its name or ID, with its incident and its outages")
    async def show_check(
        request: ApiRequest, name: FromPath[str], period: Period = "24h", check_id: CheckId = ""
    ) -> CheckDetailView:
        found = find_check(listing, find(name, check_id) if check_id else name)
        assert listing is not None
        [view] = listing.with_history(period, shows_targets=get_identity(request).role == "operator", only=found.id)
        events = await asyncio.to_thread(history.events, HistoryQuery(_EVENTS, subject=view.subject))
        return listing.detail(view, events)

    @post("/check-trials", status_code=200, summary="Run a check once without saving it, and wait for the result")
    async def try_check(request: ApiRequest, data: RequestBody[CheckTrialAsk]) -> CheckTrialView:
        return await enabled().try_once(data.name, stored(data, data.login_of), who=request.state.who)

    @post("/checks", summary="Add a check")
    async def add_check(request: ApiRequest, data: RequestBody[CheckAsk]) -> ServiceCheckView:
        return view_of(await enabled().add(data.name, stored(data), who=request.state.who))

    @patch("/checks/{name:str}", summary="Change a check")
    async def change_check(
        request: ApiRequest, name: FromPath[str], data: RequestBody[CheckChangeAsk], check_id: CheckId = ""
    ) -> ServiceCheckView:
        name = find(name, check_id)
        fields = {field: value for field, value in asdict(data).items() if value is not UNSET}
        before = enabled().checks[name]
        if (mute_s := fields.pop("mute_s", None)) is not None:
            fields["muted_until"] = listing.time_in(mute_s) if listing and mute_s else 0.0
        if fields.pop("new_token", False):
            fields["token"] = new_token()
        if data.node is not UNSET:
            fields["pinned"] = bool(data.node)
            # A check may stay on a node that has been removed, and keeps a node that vagus has chosen for its target.
            is_same = not (data.node or before.pinned) and data.target in (UNSET, split_text(before.target)[0])
            fields["node"] = before.node if is_same or data.node == before.node else find_node(data.node)
        return view_of(await enabled().change(name, fields.pop("name", name), fields, who=request.state.who))

    @delete("/checks/{name:str}", summary="Remove a check and its uptime history")
    async def remove_check(request: ApiRequest, name: FromPath[str], check_id: CheckId = "") -> None:
        await enabled().remove(find(name, check_id), who=request.state.who)

    return list_checks, show_check, try_check, add_check, change_check, remove_check
