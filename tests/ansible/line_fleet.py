"""austin, a VPS with the controller, and tokyo in a home, on booted hosts; nodes join by a line."""

from __future__ import annotations

import json
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from base_root import make
from hosts import Hosts, Place, booted
from lab.harness.routers import RouterSpec
from patience import PATIENCE_S
from site_fleet import REPOSITORY

# The stand-in for Tailscale carries these addresses and no others.
PLACES = {"austin": Place("10.99.0.1", "fd99::1"), "tokyo": Place("10.99.0.2", "fd99::2", home="tokyo")}


class LineFleet:
    def __init__(self, hosts: Hosts) -> None:
        self.hosts, self.dir, self.logs = hosts, hosts.dir, hosts.logs

    def on(self, name: str, command: str, *, fails: bool = False) -> str:
        """All that it printed."""
        done = self.hosts[name].ssh(f"exec 2>&1; set -e; {command}", check=False, timeout_s=400)
        print(f"{name}# {command}\n{done.stdout}")  # noqa: T201
        assert (done.returncode != 0) == fails, done.stdout
        assert "Traceback" not in done.stdout
        return done.stdout

    def send(self, folder: Path, *names: str) -> None:
        """What is in `folder`, to austin's /root."""
        subprocess.run(["tar", "-C", folder, "-cf", self.dir / "sent.tar", *names], check=True)
        self.hosts["austin"].copy(self.dir / "sent.tar", "/root/sent.tar")
        self.on("austin", "tar -xf sent.tar && rm sent.tar")

    def send_release(self, source: Path, out: Path, *pythons: str) -> None:
        options = [each for python in pythons for each in ("--python", python)]
        argv = [
            REPOSITORY / "scripts/build-release",
            "--platform",
            "x86_64",
            "--out",
            out,
            "--source",
            source,
            *options,
        ]
        make(argv, "scripts/build-release")
        self.send(out, *(each.name for each in out.glob("vagus-*")))

    def join(self, name: str, *options: str) -> str:
        return self.on(name, self.on("austin", f"vagusctl nodes add {name} {' '.join(options)}").strip())

    def parts(self, name: str) -> list[str]:
        return json.loads(self.hosts[name].ssh("cat /opt/vagus/current/vagus-release.json").stdout)["parts"]

    def ask(self, what: str):
        done = self.hosts["austin"].ssh(f"vagusctl {what} --json", check=False)
        return json.loads(done.stdout) if done.returncode == 0 else []

    def until(self, ready: Callable[[], bool]) -> None:
        deadline = time.monotonic() + PATIENCE_S
        while not ready():
            assert time.monotonic() < deadline, self.hosts["austin"].ssh("vagusctl nodes; vagusctl links").stdout
            time.sleep(2)

    def runs(self, **versions: str) -> None:
        """Until the controller hears these versions, and the backup is proven."""

        def ready() -> bool:
            heard = {node["name"]: node["version"] for node in self.ask("nodes") if node["online"]}
            paths = (path for pair in self.ask("links") for path in pair["paths"])
            return heard == versions and any(path["path"] == "backup" and path["proven"] for path in paths)

        self.until(ready)


@contextmanager
def line_fleet(suite: str = "") -> Iterator[LineFleet]:
    with booted(*PLACES, suite=suite, places=PLACES, homes={"tokyo": RouterSpec()}) as hosts:
        for host in hosts.values():
            host.ssh("cat >> /etc/hosts", input=f"{hosts['austin'].address} austin.example.org\n")
        hosts["tokyo"].ssh("DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends curl")
        yield LineFleet(hosts)
