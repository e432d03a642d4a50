"""Installs agents and a controller with their systemd units but without Ansible, for the tests of those units."""

from __future__ import annotations

import io
import tarfile
from collections.abc import Iterator
from importlib.metadata import PackageNotFoundError, distribution
from pathlib import Path
from typing import Any

from packaging.requirements import Requirement

from hosts import BootedHost, Hosts
from support.sources import PACKAGES
from vagus_lab.harness import hosts as lab_hosts
from vagus_lab.harness.hosts import PORT, LabHost, PathName
from vagus_lab.harness.services import FLEET, agent_settings, merge, to_toml
from vagus_protocol import signing

REPOSITORY = Path(__file__).parents[2]
_RELEASE = "/opt/vagus/releases/test"
_PROGRAM = """\
#!/usr/bin/python3 -sP
import sys
sys.path.insert(0, "{release}/lib")
from {package}.__main__ import main
sys.exit(main())
"""

_ADDRESS_UNIT = """\
[Unit]
Description=The service addresses
Before=network-online.target

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/sbin/ip addr replace {host.service}/32 dev lo
ExecStart=/sbin/ip addr replace {host.service6}/128 dev lo nodad

[Install]
WantedBy=multi-user.target
"""

_BACKUP_UNIT = """\
[Unit]
Description=The backup network: wireguard-go

[Service]
Environment=GOMAXPROCS=1 LOG_LEVEL=error
ExecStart=/usr/bin/wireguard-go -f wg0
ExecStartPost=/bin/sh -e /usr/lib/vagus-tests/backup-up
Restart=on-failure

[Install]
WantedBy=multi-user.target
"""


def install(host: BootedHost, *programs: str) -> None:
    """Install the named programs (agent, controller) from this environment, with users and units, but start nothing."""
    extras = {"controller"} if "controller" in programs else set()
    archive = host.directory / "release.tar"
    with tarfile.open(archive, "w") as tar:
        for source, name in _package_files(extras):
            tar.add(source, f"lib/{name}", recursive=False)
        for program in programs:
            text = _PROGRAM.format(release=_RELEASE, package=f"vagus_{program}").encode()
            member = tarfile.TarInfo(f"bin/vagus-{program}")
            member.size, member.mode = len(text), 0o755
            tar.addfile(member, io.BytesIO(text))
    host.copy(archive, "/run/release.tar")
    host.ssh(
        f"mkdir -p {_RELEASE} && tar -C {_RELEASE} --no-same-owner -xf /run/release.tar && rm /run/release.tar"
        f" && chmod -R a+rX {_RELEASE}"
        f" && python3 -m compileall -q {_RELEASE}/lib && ln -sfn releases/test /opt/vagus/current"
    )
    for program in programs:
        user = f"vagus-{program}"
        host.ssh(f"useradd --system --no-create-home --shell /usr/sbin/nologin {user}")
        host.write(
            f"/etc/systemd/system/{user}.service",
            (REPOSITORY / program / f"vagus_{program}/examples/{user}.service").read_text(),
        )
    host.ssh("systemctl daemon-reload")


def _package_files(extras: set[str]) -> Iterator[tuple[Path, str]]:
    """Yield each file of vagus and its dependencies, with its path relative to site-packages."""
    for package in PACKAGES.values():
        for file in sorted(package.rglob("*")):
            if file.is_file() and "__pycache__" not in file.parts:
                yield file, str(file.relative_to(package.parent))
    # Include vagus's own distribution metadata, from which the controller reads its version.
    for name in sorted(_dependency_closure("vagus", extras)):
        for entry in distribution(name).files or ():
            source = Path(str(entry.locate()))
            if ".." not in entry.parts and entry.suffix not in (".pyc", ".pth") and source.is_file():
                yield source, str(entry)


def _dependency_closure(name: str, extras: set[str], seen: set[str] | None = None) -> set[str]:
    seen = set() if seen is None else seen
    for line in distribution(name).requires or ():
        requirement = Requirement(line)
        marker = requirement.marker
        if marker is not None and not any(marker.evaluate({"extra": extra}) for extra in (*extras, "")):
            continue
        try:
            distribution(requirement.name)
        except PackageNotFoundError:
            continue
        if requirement.name not in seen:
            seen.add(requirement.name)
            _dependency_closure(requirement.name, set(requirement.extras), seen)
    return seen | {name}


def set_up_network(hosts: Hosts) -> None:
    """Set up the service addresses and the backup network on every host, as systemd units."""

    def endpoint(host: LabHost, peer: LabHost, path: PathName) -> str:
        return f"{peer.underlay}:{PORT[path]}"

    for host in hosts.values():
        peers = [peer for peer in hosts.values() if peer is not host]
        script = lab_hosts.tunnel_script(host, peers, "backup", True, endpoint)
        host.write("/usr/lib/vagus-tests/backup-up", script + "\n", "0600")
        host.write("/etc/systemd/system/service-address.service", _ADDRESS_UNIT.format(host=host))
        host.write("/etc/systemd/system/backup-network.service", _BACKUP_UNIT)
        host.ssh("systemctl daemon-reload && systemctl enable -q --now service-address backup-network")


def start_broker(host: BootedHost) -> None:
    """Run a mosquitto that is open to all lab hosts. Access control is tested elsewhere."""
    host.ssh("DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends mosquitto mosquitto-clients")
    host.write("/etc/mosquitto/conf.d/test.conf", "listener 1883\nallow_anonymous true\n")
    host.ssh("systemctl restart mosquitto")


def configure_agent(hosts: Hosts, name: str, broker_host: str, fleet_key: bytes, **overrides: Any) -> None:
    """Write agent.toml and its key files on the host `name`, using the broker on the host `broker_host`."""
    host = hosts[name]
    peers = [peer for peer in hosts.values() if peer is not host]
    base = agent_settings(host, peers, hosts[broker_host], ipv6=True, tls=False)
    base = merge(
        base,
        {
            "keys_file": "/etc/vagus/keys.toml",
            "state_dir": "/var/lib/vagus-agent",
            "mqtt": {"username": name, "password_file": "/run/credentials/vagus-agent.service/mqtt"},
        },
    )
    # Test that systemd's LoadCredential can pass the agent a secret that only root can read. etcd's client key is
    # passed the same way on real nodes.
    host.write("/etc/secret/mqtt", "secret\n", "0600")
    host.write(
        "/etc/systemd/system/vagus-agent.service.d/credentials.conf",
        "[Service]\nLoadCredential=mqtt:/etc/secret/mqtt\n",
    )
    keys = {"node": signing.node_key(fleet_key, name).hex(), "probe": signing.probe_key(fleet_key).hex()}
    host.write("/etc/vagus/keys.toml", to_toml(keys), "0640", "root:vagus-agent")
    host.write("/etc/vagus/agent.toml", to_toml(merge(base, overrides)), "0640", "root:vagus-agent")
    host.ssh("systemctl daemon-reload")


def configure_controller(host: BootedHost, fleet_key: bytes, nodes: list[str], **overrides: Any) -> None:
    settings = {
        "fleet": FLEET,
        "name": "brain",
        "fleet_key_file": "/etc/vagus/fleet.key",
        "nodes": nodes,
        "mqtt": {"brokers": [{"host": "127.0.0.1"}]},
    }
    host.write("/etc/vagus/fleet.key", fleet_key.hex() + "\n", "0640", "root:vagus-controller")
    host.write("/etc/vagus/controller.toml", to_toml(merge(settings, overrides)), "0640", "root:vagus-controller")
