"""The requests that `vagusctl upgrade` sends to the controller."""

from __future__ import annotations

import json
import secrets
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from vagus_controller.ctl.client import EXIT_FORBIDDEN, EXIT_UNREACHABLE, ApiClient, CtlError, decode
from vagus_controller.ctl.site_summary import MAX_ROWS, SMALL_FLEET_NODES
from vagus_controller.models.phrases import join_limited
from vagus_controller.models.upgrades import UpgradesView
from vagus_controller.upgrade.health_gate import ApiSnapshot
from vagus_protocol.upgrades import Action, Order


@dataclass(frozen=True)
class UpgradeApi:
    client: ApiClient
    echo: Callable[[str], None]
    clock: Callable[[], float]
    sleep: Callable[[float], None]

    def view(self) -> UpgradesView:
        return decode(self.client.request("GET", "/upgrades"), UpgradesView)

    def complete_view(self) -> UpgradesView:
        """Return the view once all running nodes have had time to poll."""
        view = self.view()
        if not view.complete_in_s:
            return view
        self.echo(f"The controller has just started: waiting {view.complete_in_s:.0f} s for its nodes")
        self.sleep(view.complete_in_s)
        return self.view()

    def snapshot(self) -> ApiSnapshot:
        return {name: json.loads(self.client.request("GET", f"/{name}")) for name in ("fleet", "plans", "drills")}

    def send_order(self, name: str, order: Order) -> None:
        """Send or renew an order.

        After a restart, the controller refuses orders for a node until the node has polled the controller again. This
        method therefore ignores all errors except a rejected token.
        """
        try:
            self.client.request("POST", "/upgrades", {"node": name, "id": order.id, "action": order.action})
        except CtlError as error:
            if error.code == EXIT_FORBIDDEN:
                raise

    def change_waiting(self, method: str, body: dict[str, object] | None = None) -> bool:
        """Add or cancel waiting upgrades. Return False if the controller refuses."""
        try:
            self.client.request(method, "/upgrades/waiting", body)
        except CtlError as error:
            if error.code in (EXIT_FORBIDDEN, EXIT_UNREACHABLE):
                raise
            return False
        return True


def new_order(action: Action) -> Order:
    return Order(id=secrets.token_hex(8), action=action)


def listed_nodes(names: Sequence[str]) -> str:
    return ", ".join(names) if len(names) <= SMALL_FLEET_NODES else join_limited(names, MAX_ROWS)
