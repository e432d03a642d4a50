"""Reports whether tailscaled is stuck, and passes the controller's orders to the root program."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from time import monotonic

from vagus_agent.config import Config
from vagus_agent.links.link import LinkMonitor
from vagus_agent.overlay.watch import TailscaleWatch
from vagus_agent.repair.attempts import MAX_ATTEMPTS
from vagus_agent.repair.decision import refusal_for_backend
from vagus_agent.repair.orders import OrderLog
from vagus_agent.repair.request import REPAIR_SOCKET, RepairAnswer, RepairRequest, ask
from vagus_agent.repair.symptom import PeerEvidence, TailscaledSymptom, find_symptom
from vagus_agent.schedule import periods, ticks
from vagus_protocol.messages import Repair, RestartOrder, RestartOutcome, RestartResult
from vagus_protocol.tailscale_gaps import justify_restart
from vagus_protocol.usability import ALIVE
from vagus_runtime import threads


class RepairService:
    """`links` maps each peer to its links. `warn` receives a message about each order."""

    def __init__(
        self,
        config: Config,
        tailscale: TailscaleWatch,
        links: Mapping[str, Sequence[LinkMonitor]],
        warn: Callable[[str], None],
        socket: str = REPAIR_SOCKET,
    ) -> None:
        self._config = config
        self._tailscale = tailscale
        self._links = links
        self._warn = warn
        self._socket = socket
        self._log = OrderLog(config.state_dir)
        self._wakeup = ticks.Wakeup()
        self._order: RestartOrder | None = None
        # The order in the first message since the agent started. An earlier agent may have carried it out.
        self._first_order: RestartOrder | None = None
        self._has_message = False
        self._last: RestartResult | None = None
        self._answer = RepairAnswer(attempts_left=MAX_ATTEMPTS)
        # The request that keeps `_answer` up to date, or None if restarts are not allowed.
        self._request: RepairRequest | None = None

    def reconfigure(self, config: Config) -> None:
        self._config = config

    def on_order(self, order: RestartOrder | None) -> None:
        """Call this for each accepted message from the controller. None withdraws an order that has not started."""
        if not self._has_message:
            self._has_message, self._first_order = True, order
        self._order = order
        if order is not None:
            self._wakeup.set()

    def update(self, now: float) -> Repair | None:
        """Return the state to report, and ask the root program again if tailscaled's condition has changed."""
        if self._config.tailscale is None:
            return None
        allowed, symptom = self._config.tailscale.repair, self.symptom(now)
        status = self._tailscale.status
        is_failing = bool(symptom or (status is not None and (status.error or justify_restart(status.gaps))))
        request = (RepairRequest.CHECK if is_failing else RepairRequest.STATUS) if allowed else None
        if request is not self._request:
            self._request = request
            self._wakeup.set()
        return Repair(
            allowed=allowed,
            symptom=symptom,
            refusal=self._own_refusal(now) or self._answer.outcome,
            attempts_left=self._answer.attempts_left if allowed else 0,
            last=self._last,
        )

    def symptom(self, now: float) -> TailscaledSymptom:
        watch = self._tailscale
        if watch.status is None:
            return ""
        peers = [
            PeerEvidence(link.listing, link.peer_state if any(other.state in ALIVE for other in links) else None)
            for links in self._links.values()
            for link in links
            if link.path == watch.status.path
        ]
        hung_s = 0.0 if watch.hangs_since is None else now - watch.hangs_since
        return find_symptom(
            hung_s,
            watch.status.backend_state,
            peers,
            lists_devices=watch.lists_devices,
            has_listed_devices=watch.has_listed_devices,
        )

    async def run(self) -> None:
        self._last = await threads.run("repair", self._log.load)
        asked: RepairRequest | None = None
        due, pause_s = inf, 0.0
        while True:
            if self._order is not None and self._order.id not in self._log:
                await self._carry_out(self._order)
                asked = None
            elif self._request is not None and (self._request is not asked or monotonic() >= due):
                pause_s = pause_s if self._request is asked else 0.0
                asked = self._request
                self._answer = await ask(asked, self._socket)
                pause_s = min(max(2 * pause_s, periods.REPAIR_CHECK.active_s), periods.REPAIR_CHECK.calm_s)
                is_settled = asked is RepairRequest.STATUS and self._answer == RepairAnswer(attempts_left=MAX_ATTEMPTS)
                due = monotonic() + (periods.REPAIR_STATUS_S if is_settled else pause_s)
            else:
                asked = self._request
                await self._wakeup.wait_until(due if asked else inf)

    def _own_refusal(self, now: float) -> RestartOutcome | None:
        """Return a refusal that needs no root program. Only the agent knows of a key that expired during a hang."""
        if self._config.tailscale is None or not self._config.tailscale.repair:
            return RestartOutcome.NOT_ALLOWED
        watch = self._tailscale
        state = watch.status.backend_state if watch.status is not None else ""
        return refusal_for_backend(state, is_key_expired=now >= watch.key_expires_at)

    async def _carry_out(self, order: RestartOrder) -> None:
        # Save the order first. If the agent stops during the restart, its successor reports this result.
        result = RestartResult(id=order.id, outcome=RestartOutcome.UNCHECKED, detail="the agent was interrupted")
        try:
            await threads.run("repair", partial(self._log.record, result))
        except OSError as error:
            answer = RepairAnswer(RestartOutcome.UNCHECKED, f"the order cannot be saved: {error.strerror}")
        else:
            answer = await self._restart(order)
        outcome = answer.outcome or RestartOutcome.UNCHECKED
        result = RestartResult(id=order.id, outcome=outcome, detail=answer.detail)
        with suppress(OSError):
            await threads.run("repair", partial(self._log.record, result))
        self._last = result
        self._warn(f"order to restart tailscaled: {outcome}{f' ({answer.detail})' if answer.detail else ''}")
        self._tailscale.check_soon()

    async def _restart(self, order: RestartOrder) -> RepairAnswer:
        if self._log.is_damaged and order == self._first_order:
            return RepairAnswer(RestartOutcome.UNCHECKED, "the record of earlier orders is unreadable")
        if refusal := self._own_refusal(monotonic()):
            return RepairAnswer(refusal)
        answer = await ask(RepairRequest.RESTART, self._socket)
        if answer.outcome in (RestartOutcome.RESTARTED, RestartOutcome.FAILED):
            self._answer = RepairAnswer(attempts_left=answer.attempts_left)
        return answer
