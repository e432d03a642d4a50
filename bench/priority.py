"""Give a lab host's agent and backup tunnel the CPU weight that their systemd units have. The lab has no systemd."""

from __future__ import annotations

import math
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from importlib.resources import files
from typing import Final

import psutil

from usage import backup_daemon
from vagus_lab.harness import Lab

_DEFAULT_WEIGHT: Final = 100
# The kernel multiplies a thread's weight by this factor for each step of its nice value.
_NICE_STEP: Final = 1.25


@contextmanager
def unit_priority(lab: Lab, host: str) -> Iterator[None]:
    """Apply the weights as nice values, which need no nested cgroups."""
    processes = {
        "vagus-agent.service": psutil.Process(lab.process(host, "agent").pid),
        "vagus-tunnel.service": backup_daemon(lab[host]),
    }
    try:
        for unit, process in processes.items():
            _renice(process, -round(math.log(_weight(unit) / _DEFAULT_WEIGHT, _NICE_STEP)))
        yield
    finally:
        for process in processes.values():
            _renice(process, 0)


def _weight(unit: str) -> int:
    found = re.search(r"^CPUWeight=(\d+)$", (files("vagus_agent") / "examples" / unit).read_text(), re.MULTILINE)
    return int(found[1]) if found else _DEFAULT_WEIGHT


def _renice(process: psutil.Process, nice: int) -> None:
    for thread in process.threads():
        with suppress(ProcessLookupError):
            os.setpriority(os.PRIO_PROCESS, thread.id, nice)
