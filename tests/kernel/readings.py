"""Runs inside the virtual machine, in place of the agent in its unit: writes what one of the agent's probes finds."""

import asyncio
import sys
from pathlib import Path
from time import monotonic

import msgspec

from vagus_agent.upkeep.drives import DriveWatch
from vagus_agent.upkeep.updates import UpdateWatch
from vagus_agent.usage.probe import UsageProbe
from vagus_agent.workloads.probe import WorkloadProbe

STATE = Path("/var/lib/vagus-agent")


async def wait_for_test():
    """Let the test act between two readings."""
    (STATE / "waiting").touch()
    while (STATE / "waiting").exists():  # noqa: ASYNC110
        await asyncio.sleep(0.5)


async def drives():
    watch = DriveWatch("", str(STATE))
    await watch.poll(1000.0)
    await wait_for_test()
    await watch.poll(1030.0)
    return watch.drives


async def updates():
    watch = UpdateWatch("", str(STATE))
    await watch.poll(1000.0)
    await wait_for_test()
    await watch.poll(1030.0)
    return watch.latest


async def usage():
    workloads = WorkloadProbe()
    probe = UsageProbe(workloads)
    await workloads.refresh()
    await probe.measure(monotonic())
    await wait_for_test()
    await workloads.refresh()
    await probe.measure(monotonic())
    return probe.latest


if __name__ == "__main__":
    result = asyncio.run({"drives": drives, "updates": updates, "usage": usage}[sys.argv[1]]())
    (STATE / "result").write_bytes(msgspec.json.encode(result))
