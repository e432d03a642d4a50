"""Routes for configuring the heartbeat to an external monitor, under /api/v1/heartbeat. Its URL is never returned."""

from __future__ import annotations

from typing import Annotated

from litestar import delete, get, post, put
from litestar.handlers import HTTPRouteHandler
from litestar.params import RequestBody
from msgspec import UNSET, Meta, UnsetType
from msgspec.structs import replace

from vagus_controller.api.auth import ApiRequest, require_manager
from vagus_controller.api.channel_routes import Url
from vagus_controller.api.routes import RequestModel, get_actor
from vagus_controller.api.settings_routes import validate_section
from vagus_controller.config import HeartbeatConfig
from vagus_controller.models.records import Refused
from vagus_controller.models.views import HeartbeatView
from vagus_controller.notify.heartbeat import HeartbeatSender
from vagus_controller.settings.store import SettingsStore


class HeartbeatAsk(RequestModel, frozen=True, kw_only=True):
    """A request to change the heartbeat, with the fields of `[heartbeat]`. Omitted fields are unchanged."""

    url: Url | UnsetType = UNSET
    interval_s: Annotated[float, Meta(ge=1, le=86_400)] | UnsetType = UNSET


def heartbeat_routes(sender: HeartbeatSender, settings: SettingsStore) -> tuple[HTTPRouteHandler, ...]:
    def view() -> HeartbeatView:
        return replace(sender.view, in_file=settings.file_config.heartbeat is not None)

    @get("/heartbeat", sync_to_thread=False, summary="The heartbeat and its last result")
    def heartbeat() -> HeartbeatView:
        return view()

    @put("/heartbeat", status_code=204, summary="Set the heartbeat's URL or interval")
    async def set_heartbeat(request: ApiRequest, data: RequestBody[HeartbeatAsk]) -> None:
        require_manager(request)
        updated = settings.config.heartbeat or HeartbeatConfig()
        if data.url is not UNSET:
            updated = replace(updated, url=data.url.strip(), url_file="")
        if data.interval_s is not UNSET:
            updated = replace(updated, interval_s=data.interval_s)
        if not (updated.url or updated.url_file):
            raise Refused("url: is missing")
        validate_section(updated)
        await settings.set_heartbeat(updated, who=get_actor(request))

    @delete("/heartbeat", summary="Stop sending heartbeats")
    async def remove_heartbeat(request: ApiRequest) -> None:
        require_manager(request)
        await settings.set_heartbeat(None, who=get_actor(request))

    @post("/heartbeat/test", status_code=200, summary="Send a heartbeat now, and wait for the result")
    async def test_heartbeat() -> HeartbeatView:
        await sender.test()
        return view()

    return (heartbeat, set_heartbeat, remove_heartbeat, test_heartbeat)
