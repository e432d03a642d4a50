"""Routes under /api/v1/upgrades: the release that the controller offers, and commands to upgrade nodes remotely."""

from __future__ import annotations

import asyncio
from time import monotonic

from litestar import delete, get, post
from litestar.handlers import HTTPRouteHandler
from litestar.params import FromPath, RequestBody
from msgspec.structs import replace

from vagus_controller.api.auth import ApiRequest
from vagus_controller.api.routes import Reason, RequestModel
from vagus_controller.models.upgrades import UpgradeStepsView, UpgradesView
from vagus_controller.upgrade.checklist import Checklist
from vagus_controller.upgrade.orders import Upgrades
from vagus_controller.upgrade.rollout import RolloutProcess
from vagus_protocol.messages import Name
from vagus_protocol.upgrades import Action, Order, Token


class OrderAsk(RequestModel, frozen=True, kw_only=True):
    """An upgrade order for one node.

    The node carries out each `id` once, and then reports it as `done`. An order expires after 30 s unless it is
    repeated. `upgrade` installs the controller's release provisionally: unless a `keep` order follows, the node rolls
    back five minutes later.
    """

    node: Name
    id: Token
    action: Action


class RolloutAsk(RequestModel, frozen=True, kw_only=True):
    """A request to upgrade all nodes, or to roll them back.

    Give a reason in `force` to start even if the fleet is unhealthy.
    """

    rollback: bool = False
    force: Reason = ""


class WaitingAsk(RequestModel, frozen=True, kw_only=True):
    """Nodes to upgrade when they return, as long as the controller offers `version`."""

    nodes: tuple[Name, ...]
    version: Token


def upgrade_routes(
    upgrades: Upgrades, rollout: RolloutProcess, checklist: Checklist | None
) -> tuple[HTTPRouteHandler, ...]:
    @get("/upgrades", summary="The offered release, and the nodes that allow remote upgrades")
    async def offered() -> UpgradesView:
        return replace(upgrades.view(await asyncio.to_thread(upgrades.offer), monotonic()), rollout=rollout.view())

    @post("/upgrades", status_code=204, sync_to_thread=False, summary="Order a node to upgrade, keep or roll back")
    def order(request: ApiRequest, data: RequestBody[OrderAsk]) -> None:
        upgrades.order(data.node, Order(id=data.id, action=data.action), request.state.who, monotonic())

    @post("/upgrades/rollout", status_code=204, summary="Upgrade or roll back all nodes, as `vagusctl upgrade` does")
    async def start(request: ApiRequest, data: RequestBody[RolloutAsk]) -> None:
        rollout.start(request.state.who, rollback=data.rollback, force=data.force)

    @delete("/upgrades/rollout", summary="Stop the rollout; a node on trial rolls back by itself")
    async def stop() -> None:
        upgrades.cancel_waiting()
        rollout.stop()

    @post("/upgrades/waiting", status_code=204, sync_to_thread=False, summary="Upgrade nodes when they return")
    def wait(request: ApiRequest, data: RequestBody[WaitingAsk]) -> None:
        upgrades.wait_for(data.nodes, data.version, request.state.who)

    @delete("/upgrades/waiting", sync_to_thread=False, summary="Cancel the upgrades that wait for nodes to return")
    def cancel() -> None:
        upgrades.cancel_waiting()
        if rollout.is_catching_up:
            rollout.stop()

    @get("/upgrades/steps", sync_to_thread=False, summary="What is left to do after an upgrade")
    def steps() -> UpgradeStepsView:
        return checklist.view() if checklist is not None else UpgradeStepsView()

    @delete("/upgrades/steps/{code:str}", sync_to_thread=False, summary="Hide a step, or `all`, until the next upgrade")
    def dismiss(code: FromPath[str]) -> None:
        if checklist is not None:
            checklist.dismiss(code)

    return offered, order, start, stop, wait, cancel, steps, dismiss
