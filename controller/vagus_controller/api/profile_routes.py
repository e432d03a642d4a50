"""Routes that label, move and replace a node."""

from __future__ import annotations

from litestar import patch, post
from litestar.handlers import HTTPRouteHandler
from litestar.params import FromPath, RequestBody
from msgspec import UNSET, UnsetType

from vagus_controller.api.auth import ApiRequest
from vagus_controller.api.routes import RequestModel, not_found
from vagus_controller.joining.naming import holder_of
from vagus_controller.joining.profile_editor import ProfileEditor
from vagus_controller.models.profiles import ProfileView
from vagus_controller.models.records import Refused


class ProfileAsk(RequestModel, frozen=True, kw_only=True):
    """A node's new label or site, of at most 64 characters each. A field that is left out stays as it is.

    An empty `label` removes the label. A `site` of null returns the node to the site in its own settings.
    A `frugal` node saves data, and talks only to the controller.
    """

    label: str | UnsetType = UNSET
    site: str | UnsetType | None = UNSET
    frugal: bool | UnsetType = UNSET


class ReplaceAsk(RequestModel, frozen=True, kw_only=True):
    """`by` is the node that takes over the label, site and rules."""

    by: str


def profile_routes(editor: ProfileEditor | None) -> tuple[HTTPRouteHandler, ...]:
    def enabled() -> ProfileEditor:
        if editor is None:
            raise Refused("changing nodes is not enabled on this controller")
        return editor

    def find(typed: str) -> str:
        labels = enabled().labels()
        if node := typed if typed in labels else holder_of(typed, labels):
            return node
        raise not_found("node", typed, labels)

    @patch("/nodes/{name:str}", summary="Change a node's label or site, or whether it is frugal")
    async def change_node(request: ApiRequest, name: FromPath[str], data: RequestBody[ProfileAsk]) -> ProfileView:
        return await enabled().change(find(name), data.label, data.site, frugal=data.frugal, who=request.state.who)

    @post("/nodes/{name:str}/replace", summary="Remove a node, and give its label, site and rules to another")
    async def replace_node(request: ApiRequest, name: FromPath[str], data: RequestBody[ReplaceAsk]) -> ProfileView:
        return await enabled().replace(find(name), find(data.by), who=request.state.who)

    return change_node, replace_node
