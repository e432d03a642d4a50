"""Routes for managing notification channels, under /api/v1/notifications. Channel URLs are never returned."""

from __future__ import annotations

import asyncio
from typing import Annotated, Any, Literal

from litestar import delete, get, post, put
from litestar.handlers import HTTPRouteHandler
from litestar.params import FromPath, RequestBody
from msgspec import UNSET, Meta, UnsetType
from msgspec.structs import asdict, replace

from vagus_controller.api.auth import Asked, manager
from vagus_controller.api.routes import Ask, unknown, who_asks
from vagus_controller.config import Channel
from vagus_controller.models.records import Refused
from vagus_controller.models.views import ChannelView, NotificationTest, Operator
from vagus_controller.notify.sender import NAMES_FILE, reads_files
from vagus_controller.settings.loader import canonical_channel, mistakes_in
from vagus_controller.settings.store import SettingsKeeper
from vagus_protocol.messages import Name
from vagus_runtime.text import trimmed

Url = Annotated[str, Meta(min_length=1, max_length=4000)]
Severities = tuple[Literal["unknown", "warning", "critical"], ...]
Kinds = tuple[Literal["controller", "liveness", "link", "load", "quorum", "stuck", "machine"], ...]
Sites = Annotated[tuple[Annotated[str, Meta(min_length=1, max_length=200)], ...], Meta(max_length=200)]
Quiet = Annotated[tuple[Annotated[str, Meta(min_length=1, max_length=200)], ...], Meta(max_length=50)]
Repeat = Annotated[float, Meta(ge=0, le=604_800)]


class TestAsk(Ask, frozen=True, kw_only=True):
    channel: Annotated[str, Meta(min_length=1, max_length=200)]


class ChannelChangeAsk(Ask, frozen=True, kw_only=True):
    """A request to change a notification channel, with the fields of `[[notify.channel]]`.

    Omitted fields are unchanged; a new channel gets the defaults.
    """

    url: Url | UnsetType = UNSET
    severities: Severities | UnsetType = UNSET
    kinds: Kinds | UnsetType = UNSET
    sites: Sites | UnsetType = UNSET
    quiet: Quiet | UnsetType = UNSET
    quiet_severities: Severities | UnsetType = UNSET
    repeat_s: Repeat | UnsetType = UNSET
    recovery: bool | UnsetType = UNSET


class ChannelAsk(ChannelChangeAsk, frozen=True, kw_only=True):
    name: Name
    url: Url


def channel_routes(operator: Operator, settings: SettingsKeeper) -> tuple[HTTPRouteHandler, ...]:
    @get("/notifications", sync_to_thread=False, summary="Notification channels and their delivery status")
    def channels() -> tuple[ChannelView, ...]:
        return tuple(replace(each, in_file=settings.is_filed(each.name)) for each in operator.channels())

    @post("/notifications", status_code=204, summary="Add a notification channel")
    async def add(request: Asked, data: RequestBody[ChannelAsk]) -> None:
        manager(request)
        await settings.add_channel(await _checked(Channel(**_given(data))), who=who_asks(request))

    @put("/notifications/{name:str}", status_code=204, summary="Change a channel (except those in the settings file)")
    async def change(request: Asked, name: FromPath[str], data: RequestBody[ChannelChangeAsk]) -> None:
        manager(request)
        try:
            before = settings.channel(name)
        except KeyError:
            raise _unknown(operator, name) from None
        given = _given(data)
        if "url" in given:
            given["url_file"] = ""
        await settings.change_channel(await _checked(replace(before, **given)), who=who_asks(request))

    @delete("/notifications/{name:str}", summary="Remove a channel (except those in the settings file)")
    async def remove(request: Asked, name: FromPath[str]) -> None:
        manager(request)
        try:
            await settings.remove_channel(name, who=who_asks(request))
        except KeyError:
            raise _unknown(operator, name) from None

    @post("/notifications/test", status_code=200, summary="Send a test notification and wait for the result")
    async def test_channel(request: Asked, data: RequestBody[TestAsk]) -> NotificationTest:
        try:
            return await operator.test_channel(data.channel, who=who_asks(request))
        except KeyError:
            raise _unknown(operator, data.channel) from None

    return (channels, add, change, remove, test_channel)


def _given(data: ChannelChangeAsk) -> dict[str, Any]:
    return {key: value for key, value in asdict(data).items() if value is not UNSET}


async def _checked(channel: Channel) -> Channel:
    """Validate a channel as the settings file does, and return it in canonical form.

    The checks run in a thread, because Apprise is slow to load.
    """
    channel = replace(channel, url=trimmed(channel.url))
    # Check for file references first, because Apprise opens some files as soon as it loads the URL.
    if await asyncio.to_thread(reads_files, channel.url):
        raise Refused(f"url: {NAMES_FILE}")
    if mistakes := await asyncio.to_thread(mistakes_in, channel):
        raise Refused("; ".join(mistakes))
    return canonical_channel(channel)


def _unknown(operator: Operator, name: str) -> Exception:
    return unknown("channel", name, {each.name for each in operator.channels()})
