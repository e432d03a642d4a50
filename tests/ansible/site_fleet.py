"""A fleet on booted hosts, with helpers to write its inventory, run playbooks and query its controller."""

from __future__ import annotations

import json
import re
import subprocess
import sys
import time
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import yaml

from base_root import make
from hosts import BootedHost, Hosts, LabError, inventory

REPOSITORY: Final = Path(__file__).parents[2]
FLEET: Final = "proving"
_RECAP: Final = re.compile(r"^(\S+) +: ok=(\d+) +changed=(\d+) +unreachable=(\d+) +failed=(\d+)", re.MULTILINE)


def source_of(commit: str, tree: Path) -> Path:
    """Extract the sources of `commit` into `tree`. This needs a clone with git history."""
    tree.mkdir(exist_ok=True)
    archive = subprocess.run(["git", "-C", REPOSITORY, "archive", commit], check=True, stdout=subprocess.PIPE)
    subprocess.run(["tar", "-x", "-C", tree], input=archive.stdout, check=True)
    return tree


def build_release(out: Path, source: Path = REPOSITORY, builder: Path = REPOSITORY) -> Path:
    """Build a release of `source` for the hosts' architecture and Python, using the build script in `builder`."""
    options = ["--platform", "x86_64", "--python", _python(), "--out", out, "--source", source]
    make([sys.executable, builder / "packaging/release/build_release.py", *options], "scripts/build-release")
    return next(path for path in out.iterdir() if path.name.startswith("vagus-"))


def _python() -> str:
    """Return the hosts' Python version, which is the same as this machine's system Python."""
    done = subprocess.run(["/usr/bin/python3", "-V"], check=True, capture_output=True, text=True)
    return ".".join(done.stdout.split()[1].split(".")[:2])


# Probe settings that tolerate stalls. All hosts share one machine, so every tunnel can pause while Ansible works on all
# of them at once.
PATIENT = {"confirm_floor_s": 0.5}


class Fleet:
    """Booted hosts with an Ansible inventory.

    `vps` runs the broker and the controller. All other hosts are nodes, and with `whole`, so is `vps`. `strangers`
    names hosts that are left out of the inventory.
    """

    def __init__(
        self, hosts: Hosts, release: Path, *, whole: bool = False, strangers: Collection[str] = frozenset()
    ) -> None:
        self.strangers = strangers
        self.hosts = hosts
        self.release = release
        self.whole = whole
        self.said: list[str] = []
        # Every secret that the fleet has had so far, including replaced ones.
        self.private: set[str] = set()
        self.write()

    @property
    def vps(self) -> BootedHost:
        return self.hosts["vps"]

    @property
    def nodes(self) -> list[BootedHost]:
        known = [host for host in self.hosts.values() if host.name not in self.strangers]
        return [host for host in known if self.whole or host is not self.vps]

    @property
    def dir(self) -> Path:
        return self.hosts.dir

    def logs(self) -> str:
        """Return the hosts' logs, for the report of a failed test."""
        return self.hosts.logs()

    @property
    def secrets_file(self) -> Path:
        return self.dir / "inventory/.vagus/secrets.yml"

    def secrets(self) -> Any:
        """Return the content of the secrets file, and remember its secrets unless it is encrypted."""
        found = yaml.safe_load(self.secrets_file.read_text())
        if isinstance(found, dict):
            keys = [line for name in ("ca", "broker") for line in found[name]["key"].splitlines()[1:-1]]
            self.private |= {found["fleet_key"], found["operator_password"], *found["passwords"].values(), *keys}
            self.private |= set(found["wireguard"].values())
        return found

    def write(
        self,
        variables: Mapping[str, object] | None = None,
        host_variables: Mapping[str, Mapping[str, object]] | None = None,
    ) -> None:
        """Write the inventory, with the given variables overriding the defaults."""
        each: dict[str, dict[str, object]] = {
            host.name: {
                "vagus_site": host.name.capitalize(),
                "vagus_service_addresses": [host.service, host.service6],
                "vagus_backup_addresses": [host.backup, host.backup6],
                "vagus_backup_endpoint": "" if host.router else host.underlay,
            }
            for host in self.nodes
        }
        each["vps"] = each.get("vps", {}) | {"vagus_broker_addresses": [self.vps.underlay]}
        for name, more in (host_variables or {}).items():
            each[name] = each.get(name, {}) | dict(more)
        shared: dict[str, object] = {
            "vagus_fleet": FLEET,
            "vagus_release_dir": str(self.release),
            "vagus_backup_networks": ["10.60.0.0/16", "fd60::/64"],
            # Disable load alerts: the hosts share one kernel, so each reports the load of this whole machine.
            "vagus_controller_settings": {"load": {"enter_per_core": 1000.0}},
            "vagus_agent_settings": {"probe": PATIENT},
        }
        groups = {
            "vagus_brokers": ["vps"],
            "vagus_controllers": ["vps"],
            "vagus_nodes": [host.name for host in self.nodes],
        }
        self.inventory = inventory(self.hosts, groups, shared | dict(variables or {}), each)

    def play(
        self, playbook: str, *options: str, check: bool = True, source: Path = REPOSITORY
    ) -> subprocess.CompletedProcess[str]:
        """Run a playbook from the tree `source`, as an operator would."""
        argv = [str(Path(sys.executable).with_name("ansible-playbook")), "-i", str(self.inventory), *options]
        done = self.hosts.run(
            [*argv, str(source / "ansible" / playbook)],
            check=False,
            env={
                "ANSIBLE_CONFIG": str(source / "ansible/ansible.cfg"),
                "PYTHONPATH": ":".join(
                    str(source / part) for part in ("agent", "controller", "install", "protocol", "runtime")
                ),
                "ANSIBLE_NOCOLOR": "1",
                "NO_COLOR": "1",
            },
            timeout_s=900,
        )
        self.said.append(done.stdout + done.stderr)
        if self.secrets_file.exists():
            self.secrets()
        if check and done.returncode != 0:
            raise LabError(f"{playbook}: {done.stdout[-6000:]}\n{done.stderr[-2000:]}")
        return done

    # --- querying the controller -------------------------------------------------------------------------------------

    def ask(self, path: str) -> Any:
        """Return the controller's API response for `path`, or None if the request fails."""
        script = (
            "import json,sys,urllib.request as r\n"
            "token=open('/var/lib/vagus-controller/token').read().strip()\n"
            "q=r.Request('http://127.0.0.1:8118/api/v1'+sys.argv[1],headers={'Authorization':'Bearer '+token})\n"
            "print(r.urlopen(q,timeout=5).read().decode())"
        )
        done = self.vps.ssh(["python3", "-c", script, path], check=False)
        return json.loads(done.stdout) if done.returncode == 0 else None

    def until(self, path: str, wanted: Any, timeout_s: float = 60.0) -> Any:
        """Poll the API at `path` until `wanted` accepts the response, and return that response."""
        deadline = time.monotonic() + timeout_s
        while True:
            answer = self.ask(path)
            if answer is not None and wanted(answer):
                return answer
            if time.monotonic() > deadline:
                shown = self.vps.ssh("vagusctl status; vagusctl links", check=False).stdout + json.dumps(answer)[:3000]
                raise LabError(f"{path} did not become what is wanted in {timeout_s:g} s:\n{shown}")
            time.sleep(0.5)


def words(done: subprocess.CompletedProcess[str]) -> str:
    """Return a playbook's output as one line, undoing YAML's line folding and doubled quotes."""
    return " ".join(done.stdout.split()).replace("''", "'")


def changed(done: subprocess.CompletedProcess[str] | str) -> dict[str, int]:
    """Return the number of changed tasks for each host in a playbook's recap, except localhost."""
    shown = done if isinstance(done, str) else done.stdout
    return {host: int(count) for host, _, count, _, _ in _RECAP.findall(shown) if host != "localhost"}


def transports(pairs: Sequence[Mapping[str, Any]]) -> dict[str, str]:
    """Return the transport of each pair's backup path, by pair name."""
    return {pair["name"]: path["transport"] for pair in pairs for path in pair["paths"] if path["path"] == "backup"}


def proven(pairs: Sequence[Mapping[str, Any]]) -> bool:
    return bool(pairs) and all(path["proven"] for pair in pairs for path in pair["paths"])
