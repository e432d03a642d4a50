"""Routes for adding and removing nodes, and for choosing their peers. A new node runs one command, the "join line"."""

from __future__ import annotations

from typing import Annotated

from litestar import delete, get, post
from litestar.exceptions import NotFoundException
from litestar.handlers import HTTPRouteHandler
from litestar.params import FromPath, RequestBody
from msgspec import Meta
from msgspec.structs import replace

from vagus_controller.api.auth import ApiRequest
from vagus_controller.api.routes import RequestModel
from vagus_controller.joining.profile_editor import ProfileEditor
from vagus_controller.models.line_options import with_options
from vagus_controller.models.records import LedgerEntry, Refused
from vagus_controller.models.views import Enrolment, JoiningView, LineView, Operator
from vagus_protocol.topics import is_name


class AddAsk(RequestModel, frozen=True, kw_only=True):
    """A request to add a node. A `name` such as "Front door" becomes its label, and the name is derived from that.

    `endpoint` is the host:port at which other nodes reach its WireGuard, if the controller cannot detect that. Set
    `again` to add an existing node again after replacing its disk or hardware. `monitored` is true for a node that is
    only monitored, and false for one that fails over. Without it, an existing node keeps its kind, and a new one
    follows `join.monitor_only`. `allow_upgrades` allows remote upgrades, which gives the controller root on the node.
    A `frugal` node is a monitored node that saves data, and talks only to the controller.
    """

    name: str
    site: Annotated[str, Meta(max_length=64)] = ""
    endpoint: Annotated[str, Meta(max_length=260)] = ""
    again: bool = False
    monitored: bool | None = None
    allow_upgrades: bool = False
    frugal: bool = False


class NodeFailoverAsk(RequestModel, frozen=True, kw_only=True):
    """Whether a node that has joined should fail over, or be only monitored."""

    enabled: bool


class PeersAsk(RequestModel, frozen=True, kw_only=True):
    """Whether the monitored nodes of a large fleet probe every other node, or only a few."""

    every_pair: bool


def joining_routes(
    enrolment: Enrolment, operator: Operator, profiles: ProfileEditor | None = None
) -> tuple[HTTPRouteHandler, ...]:
    @get("/joining", sync_to_thread=False, summary="Nodes added with a join line, and unused join lines")
    def joining() -> JoiningView:
        view = enrolment.joining()
        if profiles is None:
            return view
        return replace(view, nodes=tuple(replace(node, site=profiles.site_of(node)) for node in view.nodes))

    @post("/joining", sync_to_thread=False, summary="Create a join line for a node; valid once, for an hour")
    def add(request: ApiRequest, data: RequestBody[AddAsk]) -> LineView:
        name, label = profiles.name_for(data.name, again=data.again) if profiles else (data.name, "")
        if not is_name(name):
            raise Refused("this controller keeps no labels: use only a-z, digits and single hyphens in the name")
        if data.frugal and data.monitored is False:
            raise Refused("a frugal node is only monitored, so choose either frugal or failover")
        monitored = data.frugal or data.monitored
        site = profiles.checked_site(data.site, name) if profiles else data.site
        is_new = profiles is not None and name not in profiles.labels()
        created = enrolment.add(name, site, data.endpoint, again=data.again, who=request.state.who, monitored=monitored)
        if profiles is not None:
            profiles.on_invited(name, label, site, is_new=is_new)
        return replace(created, line=with_options(created.line, allow_upgrades=data.allow_upgrades, frugal=data.frugal))

    @post(
        "/joining/{name:str}/failover",
        sync_to_thread=False,
        summary="Create the join line that turns a node's failover on or off",
    )
    def set_failover(request: ApiRequest, name: FromPath[str], data: RequestBody[NodeFailoverAsk]) -> LineView:
        try:
            return enrolment.set_failover(name, enabled=data.enabled, who=request.state.who)
        except KeyError:
            raise NotFoundException(
                detail=f"no node {name} has joined with a join line. If Ansible set it up, change the inventory"
            ) from None

    @delete("/joining/{name:str}", sync_to_thread=False, summary="Remove a node that was added with a join line")
    def remove(request: ApiRequest, name: FromPath[str]) -> None:
        try:
            enrolment.remove(name, who=request.state.who)
        except KeyError:
            joined_names = ", ".join(node.name for node in enrolment.joining().nodes) or "none"
            raise NotFoundException(
                detail=f"no node {name} was added with a join line; joined nodes: {joined_names}"
            ) from None

    @post("/peers", sync_to_thread=False, summary="Choose how many peers the monitored nodes of a large fleet probe")
    def peers(request: ApiRequest, data: RequestBody[PeersAsk]) -> LedgerEntry:
        return operator.choose_peers(every_pair=data.every_pair, who=request.state.who)

    return joining, add, set_failover, remove, peers
