"""The interface through which the daemon starts, reconfigures and stops the agent's parts, and builds its reports."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any

from vagus_agent.config import Config
from vagus_protocol.messages import Report


class Component:
    """A part of the running agent. Override only what the part needs.

    The daemon calls each method on all components, in the order of its list. It calls `stop` in reverse order.
    """

    async def start(self) -> None:
        """Do what must be finished before the next component starts."""

    async def run(self) -> None:
        """Work until cancelled. The agent exits if this returns or raises."""
        await asyncio.Event().wait()

    async def stop(self) -> None:
        """Clean up after `run` was cancelled, or after the start of this or a later component has failed."""

    async def prepare(self, config: Config) -> None:
        """Change the kernel for new settings, before any component switches to them."""

    def reconfigure(self, config: Config) -> None:
        """Switch to new settings. No other task runs until all components have switched."""

    def set_frugal(self, *, frugal: bool) -> None:
        """Work more rarely to save data, or stop doing so."""

    def add_to_report(self, report: Report, now: float) -> Report:
        """Return `report` with this component's latest results, for the controller or the doctor. Must not block."""
        return report

    def without_repeats(self, report: Report, receivers: object, now: float) -> Report:
        """Return a report that is about to be sent, without long lists that the same `receivers` already have."""
        return report

    def urgent_state(self, now: float) -> object:
        """Return the state whose changes even a calm node reports at once."""
        return None


async def run_all(*loops: Coroutine[Any, Any, None]) -> None:
    """Run the loops until cancelled. If one raises, cancel the others."""
    async with asyncio.TaskGroup() as tasks:
        for loop in loops:
            tasks.create_task(loop)
