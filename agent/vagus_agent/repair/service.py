"""Reports whether tailscaled is stuck, and passes the controller's orders to the root program."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from time import monotonic

from msgspec.structs import replace

from vagus_agent.base.component import Component
from vagus_agent.base.schedule import periods, ticks
from vagus_agent.collectors.units import UnitProbe
from vagus_agent.config import Address, Config
from vagus_agent.links.link import LinkMonitor
from vagus_agent.overlay.peer_list import Listing
from vagus_agent.overlay.watch import TailscaleWatch
from vagus_agent.repair.attempts import MAX_ATTEMPTS
from vagus_agent.repair.decision import refusal_for_backend
from vagus_agent.repair.diagnosis import SilenceDiagnosis
from vagus_agent.repair.orders import OrderLog
from vagus_agent.repair.request import REPAIR_SOCKET, RepairAnswer, RepairRequest, ask
from vagus_agent.repair.symptom import PeerEvidence, TailscaledSymptom, find_symptom
from vagus_protocol.messages import LinkState, Repair, Report, RestartOrder, RestartOutcome, RestartResult
from vagus_protocol.tailscale_gaps import justify_restart
from vagus_protocol.units import TAILSCALED, has_failed
from vagus_protocol.usability import ALIVE
from vagus_runtime import threads


class RepairService(Component):
    """`links` maps each peer to its links. `warn` receives a message about each order."""

    def __init__(
        self,
        config: Config,
        tailscale: TailscaleWatch,
        links: Mapping[str, Sequence[LinkMonitor]],
        units: UnitProbe,
        warn: Callable[[str], None],
        socket: str = REPAIR_SOCKET,
    ) -> None:
        self._config = config
        self._tailscale = tailscale
        self._links = links
        self._units = units
        self._diagnosis = SilenceDiagnosis(units)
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
        self._has_failed = False

    def reconfigure(self, config: Config) -> None:
        self._config = config

    def on_order(self, order: RestartOrder | None) -> None:
        """Call this for each accepted message from the controller. None withdraws an order that has not started."""
        if not self._has_message:
            self._has_message, self._first_order = True, order
        self._order = order
        if order is not None:
            self._wakeup.set()

    def add_to_report(self, report: Report, now: float) -> Report:
        return replace(report, repair=self.update(now))

    def urgent_state(self, now: float) -> object:
        return self.update(now)

    def update(self, now: float) -> Repair | None:
        """Return the state to report, and ask the root program again if tailscaled's condition has changed."""
        if self._config.tailscale is None:
            return None
        allowed, symptom = self._config.tailscale.repair, self.symptom(now)
        status = self._tailscale.status
        is_closed = status is not None and bool(status.error) and self._tailscale.hangs_since is None
        self._diagnosis.update(self._silent_peers(), now, is_closed=is_closed)
        carries_nothing = self._diagnosis.carries_nothing
        is_broken = status is not None and (status.error or justify_restart(status.gaps))
        is_failing = bool(symptom or carries_nothing or is_broken)
        request = (RepairRequest.CHECK if is_failing else RepairRequest.STATUS) if allowed else None
        is_failed = is_closed and has_failed(self._units.latest, TAILSCALED)
        if (request, is_failed) != (self._request, self._has_failed):
            if is_failed != self._has_failed:
                # The last answer is about a unit that systemd was still restarting, or that has been started since.
                self._answer = RepairAnswer(attempts_left=self._answer.attempts_left)
            self._request, self._has_failed = request, is_failed
            self._wakeup.set()
        return Repair(
            allowed=allowed,
            symptom=symptom,
            refusal=self._own_refusal(now) or self._answer.outcome,
            attempts_left=self._answer.attempts_left if allowed else 0,
            last=self._last,
            carries_nothing=carries_nothing,
        )

    def _silent_peers(self) -> list[Address]:
        """Return an address of each peer that Tailscale lists, unless Tailscale may still reach one of them."""
        status = self._tailscale.status
        if status is None or status.backend_state != "Running":
            return []
        links = [link for links in self._links.values() for link in links if link.path == status.path]
        if any(link.state not in (LinkState.DOWN, LinkState.UNKNOWN) for link in links):
            return []
        listed = {link.peer for link in links if link.listing is Listing.LISTED}
        return [peer.addresses[0] for peer in self._config.peers if peer.name in listed]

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
        assert self._config.tailscale is not None
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._diagnosis.run(self._config.tailscale))
            await self._talk_to_root()

    async def _talk_to_root(self) -> None:
        self._last = await threads.run("repair", self._log.load)
        asked: tuple[RepairRequest | None, bool] | None = None
        due, pause_s = inf, 0.0
        while True:
            request, situation = self._request, (self._request, self._has_failed)
            if self._order is not None and self._order.id not in self._log:
                await self._carry_out(self._order)
                asked = None
            elif request is not None and (situation != asked or monotonic() >= due):
                pause_s = pause_s if situation == asked else 0.0
                asked, had_failed = situation, self._has_failed
                answer = await ask(request, self._socket)
                if had_failed == self._has_failed:
                    self._answer = answer
                pause_s = min(max(2 * pause_s, periods.REPAIR_CHECK.active_s), periods.REPAIR_CHECK.calm_s)
                is_settled = request is RepairRequest.STATUS and answer == RepairAnswer(attempts_left=MAX_ATTEMPTS)
                due = monotonic() + (periods.REPAIR_STATUS_S if is_settled else pause_s)
            else:
                asked = situation
                await self._wakeup.wait_until(due if request else inf)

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
