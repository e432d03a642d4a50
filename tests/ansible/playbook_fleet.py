"""A fleet on booted hosts, with helpers to write its inventory, run playbooks and query its controller."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import yaml

from base_root import run_checked
from hosts import BootedHost, Hosts, LabError, inventory
from support import previous_release
from vagus_lab.polling import until

REPOSITORY: Final = Path(__file__).parents[2]
FLEET: Final = "proving"
_RECAP: Final = re.compile(r"^(\S+) +: ok=(\d+) +changed=(\d+) +unreachable=(\d+) +failed=(\d+)", re.MULTILINE)


def extract_source(commit: str, tree: Path) -> Path:
    """Extract the sources of `commit` into `tree`. This needs a clone with git history."""
    tree.mkdir(exist_ok=True)
    archive = subprocess.run(["git", "-C", REPOSITORY, "archive", commit], check=True, stdout=subprocess.PIPE)
    subprocess.run(["tar", "-x", "-C", tree], input=archive.stdout, check=True)
    return tree


def build_release(out: Path, source: Path = REPOSITORY, builder: Path = REPOSITORY) -> Path:
    """Build a release of `source` for the hosts' architecture and Python, using the build script in `builder`."""
    options = ["--platform", "x86_64", "--python", _python_version(), "--out", out, "--source", source]
    run_checked([sys.executable, builder / "packaging/release/build_release.py", *options], "scripts/build-release")
    return next(path for path in out.iterdir() if path.name.startswith("vagus-"))


def _python_version() -> str:
    """Return the hosts' Python version, which is the same as this machine's system Python."""
    result = subprocess.run(["/usr/bin/python3", "-V"], check=True, capture_output=True, text=True)
    return ".".join(result.stdout.split()[1].split(".")[:2])


# Wait longer than usual before declaring a link dead. All hosts share one machine, so their tunnels can stall while
# Ansible works on all of them at once.
TOLERANT_PROBES = {"confirm_floor_s": 0.5}


class PlaybookFleet:
    """Booted hosts with an Ansible inventory.

    `vps` runs the broker and the controller. All other hosts are nodes, and with `vps_is_node`, so is `vps`.
    `unmanaged` names hosts that are left out of the inventory.
    """

    def __init__(
        self, hosts: Hosts, release: Path, *, vps_is_node: bool = False, unmanaged: Collection[str] = frozenset()
    ) -> None:
        self.unmanaged = unmanaged
        self.hosts = hosts
        self.release = release
        self.vps_is_node = vps_is_node
        self.outputs: list[str] = []
        # Every secret that the fleet has had so far, including replaced ones.
        self.known_secrets: set[str] = set()
        self.write_inventory()

    @property
    def vps(self) -> BootedHost:
        return self.hosts["vps"]

    @property
    def nodes(self) -> list[BootedHost]:
        managed = [host for host in self.hosts.values() if host.name not in self.unmanaged]
        return [host for host in managed if self.vps_is_node or host is not self.vps]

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
        """Return the content of the secrets file. Unless it is encrypted, add its secrets to `known_secrets`."""
        content = yaml.safe_load(self.secrets_file.read_text())
        if isinstance(content, dict):
            keys = [line for name in ("ca", "broker") for line in content[name]["key"].splitlines()[1:-1]]
            self.known_secrets |= {
                content["fleet_key"],
                content["operator_password"],
                *content["passwords"].values(),
                *keys,
            }
            self.known_secrets |= set(content["wireguard"].values())
        return content

    def write_inventory(
        self,
        variables: Mapping[str, object] | None = None,
        host_variables: Mapping[str, Mapping[str, object]] | None = None,
    ) -> None:
        """Write the inventory, with the given variables overriding the defaults."""
        per_host: dict[str, dict[str, object]] = {
            host.name: {
                "vagus_site": host.name.capitalize(),
                "vagus_service_addresses": [host.service, host.service6],
                "vagus_backup_addresses": [host.backup, host.backup6],
                "vagus_backup_endpoint": "" if host.router else host.underlay,
            }
            for host in self.nodes
        }
        per_host["vps"] = per_host.get("vps", {}) | {"vagus_broker_addresses": [self.vps.underlay]}
        for name, overrides in (host_variables or {}).items():
            per_host[name] = per_host.get(name, {}) | dict(overrides)
        shared: dict[str, object] = {
            "vagus_fleet": FLEET,
            "vagus_release_dir": str(self.release),
            "vagus_backup_networks": ["10.60.0.0/16", "fd60::/64"],
            # Disable load alerts: the hosts share one kernel, so each reports the load of this whole machine.
            "vagus_controller_settings": {"load": {"enter_per_core": 1000.0}},
            "vagus_agent_settings": {"probe": TOLERANT_PROBES},
        }
        groups = {
            "vagus_brokers": ["vps"],
            "vagus_controllers": ["vps"],
            "vagus_nodes": [host.name for host in self.nodes],
        }
        self.inventory = inventory(self.hosts, groups, shared | dict(variables or {}), per_host)

    def play(
        self, playbook: str, *options: str, check: bool = True, source: Path = REPOSITORY
    ) -> subprocess.CompletedProcess[str]:
        """Run a playbook from the tree `source`, as an operator would."""
        argv = [str(Path(sys.executable).with_name("ansible-playbook")), "-i", str(self.inventory), *options]
        result = self.hosts.run(
            [*argv, str(source / "ansible" / playbook)],
            check=False,
            env={
                "ANSIBLE_CONFIG": str(source / "ansible/ansible.cfg"),
                **previous_release.environment(source),
                "ANSIBLE_NOCOLOR": "1",
                "NO_COLOR": "1",
            },
            timeout_s=900,
        )
        self.outputs.append(result.stdout + result.stderr)
        if self.secrets_file.exists():
            self.secrets()
        if check and result.returncode != 0:
            raise LabError(f"{playbook}: {result.stdout[-6000:]}\n{result.stderr[-2000:]}")
        return result

    # --- querying the controller -------------------------------------------------------------------------------------

    def api_get(self, path: str) -> Any:
        """Return the controller's API response for `path`, or None if the request fails."""
        script = (
            "import json,sys,urllib.request as r\n"
            "token=open('/var/lib/vagus-controller/token').read().strip()\n"
            "q=r.Request('http://127.0.0.1:8118/api/v1'+sys.argv[1],headers={'Authorization':'Bearer '+token})\n"
            "print(r.urlopen(q,timeout=5).read().decode())"
        )
        result = self.vps.ssh(["python3", "-c", script, path], check=False)
        return json.loads(result.stdout) if result.returncode == 0 else None

    def until(self, path: str, predicate: Any, timeout_s: float = 60.0) -> Any:
        """Poll the API at `path` until `predicate` accepts the response, and return that response."""
        response = None

        def accepted() -> bool:
            nonlocal response
            response = self.api_get(path)
            return response is not None and predicate(response)

        def describe() -> str:
            status = self.vps.ssh("vagusctl status; vagusctl links", check=False).stdout
            return f"the expected response from {path}:\n{status}{json.dumps(response)[:3000]}"

        until(accepted, describe, timeout_s, every_s=0.5)
        return response


def flat_output(result: subprocess.CompletedProcess[str]) -> str:
    """Return a playbook's output as one line, undoing YAML's line folding and doubled quotes."""
    return " ".join(result.stdout.split()).replace("''", "'")


def changed_tasks(result: subprocess.CompletedProcess[str] | str) -> dict[str, int]:
    """Return the number of changed tasks for each host in a playbook's recap, except localhost."""
    output = result if isinstance(result, str) else result.stdout
    return {host: int(count) for host, _, count, _, _ in _RECAP.findall(output) if host != "localhost"}


def transports(pairs: Sequence[Mapping[str, Any]]) -> dict[str, str]:
    """Return how each pair's backup connects ("lan", "direct" or "relayed"), by pair name."""
    return {pair["name"]: path["transport"] for pair in pairs for path in pair["paths"] if path["path"] == "backup"}


def all_proven(pairs: Sequence[Mapping[str, Any]]) -> bool:
    return bool(pairs) and all(path["proven"] for pair in pairs for path in pair["paths"])
