"""Routes for shared join lines, each of which adds many machines as monitored nodes."""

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
from vagus_controller.models.shared_lines import (
    DAY_S,
    DEFAULT_COUNT,
    DEFAULT_DAYS,
    MAX_COUNT,
    MAX_DAYS,
    CreatedLineView,
    SharedEnrolment,
    SharedLineView,
)


class SharedLineAsk(RequestModel, frozen=True, kw_only=True):
    """A request for a join line that up to `count` machines can use. Its nodes get the site `site`.

    `allow_upgrades` allows remote upgrades, which gives the controller root on those nodes.
    `frugal` nodes save data, and talk only to the controller.
    """

    count: Annotated[int, Meta(ge=1, le=MAX_COUNT)] = DEFAULT_COUNT
    expires_in_s: Annotated[float, Meta(ge=1, le=MAX_DAYS * DAY_S)] = DEFAULT_DAYS * DAY_S
    site: Annotated[str, Meta(max_length=64)] = ""
    allow_upgrades: bool = False
    frugal: bool = False


def shared_line_routes(
    enrolment: SharedEnrolment, profiles: ProfileEditor | None = None
) -> tuple[HTTPRouteHandler, ...]:

    @get("/join-lines", sync_to_thread=False, summary="Shared join lines, and the nodes that each has added")
    def join_lines() -> tuple[SharedLineView, ...]:
        return enrolment.lines()

    @post("/join-lines", sync_to_thread=False, summary="Create a join line that adds many monitored nodes")
    def create_join_line(request: ApiRequest, data: RequestBody[SharedLineAsk]) -> CreatedLineView:
        site = profiles.checked_site(data.site) if profiles else data.site
        created = enrolment.create(data.count, data.expires_in_s, site, who=request.state.who)
        return replace(created, line=with_options(created.line, allow_upgrades=data.allow_upgrades, frugal=data.frugal))

    @delete("/join-lines/{line_id:str}", sync_to_thread=False, summary="Revoke a shared join line; its nodes stay")
    def revoke_join_line(request: ApiRequest, line_id: FromPath[str]) -> None:
        try:
            enrolment.revoke(line_id, who=request.state.who)
        except KeyError:
            known = ", ".join(line.id for line in enrolment.lines()) or "none"
            raise NotFoundException(detail=f"no shared join line has this ID; the IDs are: {known}") from None

    return join_lines, create_join_line, revoke_join_line
