"""Routes for managing notification channels, under /api/v1/notifications. Channel URLs are never returned."""

from __future__ import annotations

import asyncio
from typing import Annotated, Any, Literal

from litestar import delete, get, post, put
from litestar.handlers import HTTPRouteHandler
from litestar.params import FromPath, RequestBody
from msgspec import UNSET, Meta, UnsetType
from msgspec.structs import asdict, replace

from vagus_controller.api.auth import ApiRequest, require_manager
from vagus_controller.api.routes import RequestModel, get_actor, not_found
from vagus_controller.config import Channel
from vagus_controller.models.records import Refused
from vagus_controller.models.views import ChannelView, NotificationTest, Operator
from vagus_controller.notify.sender import LOCAL_FILE_ERROR, reads_files
from vagus_controller.settings.loader import canonical_channel, validation_errors
from vagus_controller.settings.store import SettingsStore
from vagus_protocol.messages import Name
from vagus_runtime.text import trimmed

Url = Annotated[str, Meta(min_length=1, max_length=4000)]
Severities = tuple[Literal["unknown", "warning", "critical"], ...]
Kinds = tuple[Literal["controller", "liveness", "link", "load", "quorum", "stuck", "machine"], ...]
Sites = Annotated[tuple[Annotated[str, Meta(min_length=1, max_length=200)], ...], Meta(max_length=200)]
QuietHours = Annotated[tuple[Annotated[str, Meta(min_length=1, max_length=200)], ...], Meta(max_length=50)]
RepeatInterval = Annotated[float, Meta(ge=0, le=604_800)]


class TestAsk(RequestModel, frozen=True, kw_only=True):
    channel: Annotated[str, Meta(min_length=1, max_length=200)]


class ChannelChangeAsk(RequestModel, frozen=True, kw_only=True):
    """A request to change a notification channel, with the fields of `[[notify.channel]]`.

    Omitted fields are unchanged; a new channel gets the defaults. Null makes `wait_s` or `repeat_s` automatic.
    """

    url: Url | UnsetType = UNSET
    severities: Severities | UnsetType = UNSET
    kinds: Kinds | UnsetType = UNSET
    sites: Sites | UnsetType = UNSET
    quiet: QuietHours | UnsetType = UNSET
    quiet_severities: Severities | UnsetType = UNSET
    wait_s: Annotated[float, Meta(ge=0, le=3600)] | UnsetType | None = UNSET
    repeat_s: RepeatInterval | UnsetType | None = UNSET
    recovery: bool | UnsetType = UNSET


class ChannelAsk(ChannelChangeAsk, frozen=True, kw_only=True):
    name: Name
    url: Url


def channel_routes(operator: Operator, settings: SettingsStore) -> tuple[HTTPRouteHandler, ...]:
    @get("/notifications", sync_to_thread=False, summary="Notification channels and their delivery status")
    def channels() -> tuple[ChannelView, ...]:
        return tuple(
            replace(channel, in_file=settings.has_file_channel(channel.name)) for channel in operator.channels()
        )

    @post("/notifications", status_code=204, summary="Add a notification channel")
    async def add(request: ApiRequest, data: RequestBody[ChannelAsk]) -> None:
        require_manager(request)
        await settings.add_channel(await _validate_channel(Channel(**_provided_fields(data))), who=get_actor(request))

    @put("/notifications/{name:str}", status_code=204, summary="Change a channel (except those in the settings file)")
    async def change(request: ApiRequest, name: FromPath[str], data: RequestBody[ChannelChangeAsk]) -> None:
        require_manager(request)
        try:
            current = settings.channel(name)
        except KeyError:
            raise _channel_not_found(operator, name) from None
        fields = _provided_fields(data)
        if "url" in fields:
            fields["url_file"] = ""
        await settings.change_channel(await _validate_channel(replace(current, **fields)), who=get_actor(request))

    @delete("/notifications/{name:str}", summary="Remove a channel (except those in the settings file)")
    async def remove(request: ApiRequest, name: FromPath[str]) -> None:
        require_manager(request)
        try:
            await settings.remove_channel(name, who=get_actor(request))
        except KeyError:
            raise _channel_not_found(operator, name) from None

    @post("/notifications/test", status_code=200, summary="Send a test notification and wait for the result")
    async def test_channel(request: ApiRequest, data: RequestBody[TestAsk]) -> NotificationTest:
        try:
            return await operator.test_channel(data.channel, who=get_actor(request))
        except KeyError:
            raise _channel_not_found(operator, data.channel) from None

    return (channels, add, change, remove, test_channel)


def _provided_fields(data: ChannelChangeAsk) -> dict[str, Any]:
    return {key: UNSET if value is None else value for key, value in asdict(data).items() if value is not UNSET}


async def _validate_channel(channel: Channel) -> Channel:
    """Validate a channel with the same checks as a channel in the settings file. Return it in canonical form.

    The checks run in a thread, because the notification library Apprise is slow to load.
    """
    channel = replace(channel, url=trimmed(channel.url))
    # First check whether the URL refers to a local file. Apprise opens some such files as soon as it parses the URL.
    if await asyncio.to_thread(reads_files, channel.url):
        raise Refused(f"url: {LOCAL_FILE_ERROR}")
    if errors := await asyncio.to_thread(validation_errors, channel):
        raise Refused("; ".join(errors))
    return canonical_channel(channel)


def _channel_not_found(operator: Operator, name: str) -> Exception:
    return not_found("channel", name, {channel.name for channel in operator.channels()})
