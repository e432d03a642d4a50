"""Routes for configuring the heartbeat to an external monitor, under /api/v1/heartbeat. Its URL is never returned."""

from __future__ import annotations

from typing import Annotated

from litestar import delete, get, post, put
from litestar.handlers import HTTPRouteHandler
from litestar.params import RequestBody
from msgspec import UNSET, Meta, UnsetType
from msgspec.structs import replace

from vagus_controller.api.auth import Asked, manager
from vagus_controller.api.channel_routes import Url
from vagus_controller.api.routes import Ask, who_asks
from vagus_controller.api.settings_routes import check
from vagus_controller.config import Heartbeat
from vagus_controller.models.records import Refused
from vagus_controller.models.views import HeartbeatView
from vagus_controller.notify.heartbeat import HeartbeatSender
from vagus_controller.settings.store import SettingsKeeper


class HeartbeatAsk(Ask, frozen=True, kw_only=True):
    """A request to change the heartbeat, with the fields of `[heartbeat]`. Omitted fields are unchanged."""

    url: Url | UnsetType = UNSET
    interval_s: Annotated[float, Meta(ge=1, le=86_400)] | UnsetType = UNSET


def heartbeat_routes(sender: HeartbeatSender, settings: SettingsKeeper) -> tuple[HTTPRouteHandler, ...]:
    def view() -> HeartbeatView:
        return replace(sender.view, in_file=settings.filed.heartbeat is not None)

    @get("/heartbeat", sync_to_thread=False, summary="The heartbeat and its last result")
    def heartbeat() -> HeartbeatView:
        return view()

    @put("/heartbeat", status_code=204, summary="Set the heartbeat's URL or interval")
    async def set_heartbeat(request: Asked, data: RequestBody[HeartbeatAsk]) -> None:
        manager(request)
        wanted = settings.config.heartbeat or Heartbeat()
        if data.url is not UNSET:
            wanted = replace(wanted, url=data.url.strip(), url_file="")
        if data.interval_s is not UNSET:
            wanted = replace(wanted, interval_s=data.interval_s)
        if not (wanted.url or wanted.url_file):
            raise Refused("url: is missing")
        check(wanted)
        await settings.set_heartbeat(wanted, who=who_asks(request))

    @delete("/heartbeat", summary="Stop sending heartbeats")
    async def remove_heartbeat(request: Asked) -> None:
        manager(request)
        await settings.set_heartbeat(None, who=who_asks(request))

    @post("/heartbeat/test", status_code=200, summary="Send a heartbeat now, and wait for the result")
    async def test_heartbeat() -> HeartbeatView:
        await sender.test()
        return view()

    return (heartbeat, set_heartbeat, remove_heartbeat, test_heartbeat)
