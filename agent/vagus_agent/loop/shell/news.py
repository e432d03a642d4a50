"""The news that travels back, from a component to one that is created after it.

A signal calls its receivers directly, so it adds no delay and keeps the order of events.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Generic, ParamSpec

from vagus_agent.config import Network, ReportConfig
from vagus_protocol.messages import Event

P = ParamSpec("P")


class Signal(Generic[P]):
    def __init__(self) -> None:
        self._receivers: list[Callable[P, object]] = []

    def connect(self, receiver: Callable[P, object]) -> None:
        self._receivers.append(receiver)

    def __call__(self, *arguments: P.args, **keywords: P.kwargs) -> None:
        for receiver in self._receivers:
            receiver(*arguments, **keywords)


class AwaitedSignal(Generic[P]):
    """A signal whose sender waits until the receivers have finished."""

    def __init__(self) -> None:
        self._receivers: list[Callable[P, Awaitable[None]]] = []

    def connect(self, receiver: Callable[P, Awaitable[None]]) -> None:
        self._receivers.append(receiver)

    async def __call__(self, *arguments: P.args, **keywords: P.kwargs) -> None:
        for receiver in self._receivers:
            await receiver(*arguments, **keywords)


class News:
    def __init__(self) -> None:
        self.event: Signal[[Event]] = Signal()
        self.report_wanted: Signal[[]] = Signal()
        self.presence_changed: Signal[[]] = Signal()
        self.peers_changed: Signal[[]] = Signal()
        self.report_settings_changed: Signal[[ReportConfig]] = Signal()
        self.frugality_changed: Signal[[bool]] = Signal()
        # The kernel has begun or stopped to refuse the access rules.
        self.access_failure_changed: Signal[[]] = Signal()
        # Carries the descriptions of the addresses and interfaces that were put back.
        self.restored: Signal[[list[str]]] = Signal()
        # Carries Tailscale's path, the total bytes exchanged with each peer, and each peer's advertised subnets.
        self.tailscale_polled: AwaitedSignal[[str, Mapping[str, int], Mapping[str, Sequence[Network]]]] = (
            AwaitedSignal()
        )
        # A shared value: the peers whose packets the kernel would copy if their current path failed now.
        self.protected: set[str] = set()
