"""A directory with a machine's /proc and cgroups, a stand-in for the root helper, and the real probe."""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from vagus_agent.workloads import helper, query
from vagus_agent.workloads.probe import WorkloadProbe

ID = "ab" * 32


class WorkloadMachine:
    """`answers` holds the helper's answer to each request, and `asked` the requests so far."""

    def __init__(self, root: Path) -> None:
        self.root, self.probe = root, WorkloadProbe(str(root))
        self.answers: dict[str, Any] = {}
        self.asked: list[str] = []
        self.has_helper = True
        self._supervisors: dict[str, int] = {}
        self._last_pid = 1000
        self.cgroups = root / "sys/fs/cgroup/user.slice/user-0.slice/user@0.service/app.slice"
        self.write("run/utmp", "")

    def write(self, name: str, text: str) -> None:
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)

    def process(self, pid: int, name: str, *arguments: str, parent: int = 1, cpu_s: int = 0, uid: int = 0) -> None:
        ticks = cpu_s * os.sysconf("SC_CLK_TCK")
        self.write(f"proc/{pid}/stat", f"{pid} ({name}) S {parent}{' 0' * 9} {ticks}{' 0' * 12}")
        self.write(f"proc/{pid}/status", f"Name:\t{name}\nUid:\t{uid}\nNSpid:\t{pid}\n")
        self.write(f"proc/{pid}/cmdline", "\0".join((name, *arguments)))

    def start_docker(self) -> None:
        self.write("usr/bin/dockerd", "")
        self.process(10, "dockerd")
        self.answers["docker 0"] = {}

    def set_viewer(self, state: str = "running", restarts: int = 0) -> None:
        self.process(100 + restarts, "containerd-shim", "-namespace", "moby", "-id", ID)
        self.answers["docker 0"] = {"workloads": [{"name": "viewer", "id": ID, "state": state, "restarts": restarts}]}

    def set_containers(self, runtime: str = "docker 0", *, shows_stops: bool = False, **inspected: dict) -> None:
        """Answer as the helper does for these inspected containers, and give each running one a supervisor."""
        program, uid = runtime.split()
        found = []
        for name, details in inspected.items():
            key = hashlib.sha256(name.encode()).hexdigest()
            found.append({"name": name, "id": key, **helper.read_container(details, program)})
            if details["State"]["Status"] != "running":
                self.end_supervisor(name)
            elif name not in self._supervisors:
                self._supervisors[name] = self._last_pid = self._last_pid + 1
                shim, conmon = ("containerd-shim", "-namespace", "moby", "-id"), ("conmon", "--exit-command", "x", "-c")
                self.process(self._last_pid, *(shim if program == "docker" else conmon), key, uid=int(uid))
        self.answers[runtime] = {"workloads": found, "shows_stops": shows_stops}

    def end_supervisor(self, name: str) -> None:
        if name in self._supervisors:
            shutil.rmtree(self.root / f"proc/{self._supervisors.pop(name)}")

    def reboot(self) -> None:
        """End all processes, and start a new probe."""
        shutil.rmtree(self.root / "proc")
        self._supervisors.clear()
        self.write("proc/sys/kernel/random/boot_id", os.urandom(8).hex())
        self.restart_agent()

    def restart_agent(self) -> None:
        self.probe.close()
        self.probe = WorkloadProbe(str(self.root))

    def run_service(self, name: str) -> None:
        (self.cgroups / name).mkdir()
        (self.cgroups / name).rmdir()

    def poll(self, now: float) -> None:
        async def run() -> None:
            with closing(await asyncio.start_unix_server(self._answer, f"{self.root}{query.SOCKET}")) as server:
                if not self.has_helper:
                    server.close()
                await self.probe.poll(now)
                for task in self.probe.queries.values():
                    await task

        asyncio.run(run())

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            self.asked.append(request := (await reader.readline()).decode().strip())
            writer.write(json.dumps(self.answers[request]).encode() + b"\n")


@contextmanager
def workload_machine() -> Iterator[WorkloadMachine]:
    # pytest's directories are too long for the path of a socket.
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        machine = WorkloadMachine(Path(folder))
        try:
            yield machine
        finally:
            machine.probe.close()
