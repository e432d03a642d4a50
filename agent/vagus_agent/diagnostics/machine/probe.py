"""Prints the machine's current state as one line of JSON. The argument is the `[report]` settings, also as JSON.

The doctor runs this module as a child process. A process cannot exit while one of its threads waits for a hung FUSE
mount, and the doctor must always return to the shell.
"""

from __future__ import annotations

import asyncio
import sys
from functools import partial
from time import monotonic

import msgspec

from vagus_agent.collectors.system import SystemProbe
from vagus_agent.collectors.systemd_bus import SystemdBus
from vagus_agent.collectors.units import UnitProbe
from vagus_agent.config import ReportConfig
from vagus_agent.diagnostics.model import SAMPLE_S, MachineState
from vagus_protocol.schemas import prepared
from vagus_runtime import threads


async def read(settings: ReportConfig) -> MachineState:
    system, units = SystemProbe(settings), UnitProbe(SystemdBus())
    await system.collect(monotonic())
    await asyncio.sleep(SAMPLE_S)
    metrics = await system.collect(monotonic())
    if units.has_systemd:
        await threads.run("units", partial(units.poll, monotonic()))
    return MachineState(system=metrics, units=units.latest)


if __name__ == "__main__":
    state = asyncio.run(read(msgspec.json.decode(sys.argv[1], type=prepared(ReportConfig))))
    sys.stdout.buffer.write(msgspec.json.encode(state) + b"\n")
    sys.stdout.flush()
