"""`vagus-controller setup`: a controller with its broker on this machine, to which nodes are added by a line each."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from vagus_controller import kept_files
from vagus_controller.config_file import load
from vagus_controller.joining.settings import TAILSCALE
from vagus_controller.provision import BROKER, CONTROLLER, provision
from vagus_controller.records import Refused

_EXAMPLES: Final = Path(__file__).with_name("examples")
_UNITS: Final = Path("/etc/systemd/system")
_OURS: Final = ("vagus-broker.service", "vagus-controller.service", "vagus-provision.service", "vagus-provision.path")
_PACKAGES: Final = ("mosquitto", "openssl")

_SETTINGS: Final = """\
# Made by `vagus-controller setup`, and yours since. All that may be set: vagus-controller example controller.toml
fleet = "{fleet}"
name = "brain"
fleet_key_file = "/etc/vagus/controller/fleet.key"

[mqtt]
username = "controller"
password_file = "/etc/vagus/controller/mqtt-password"
ca_file = "/etc/vagus/ca.pem"

[[mqtt.brokers]]
host = "127.0.0.1"
port = 8883
tls = true

# Nodes are added on the page, or by `vagusctl nodes add NAME`.
[join]
address = "{address}"
{addresses}
backup_networks = ["10.88.0.0/24", "fd88::/64"]
"""
_SERVICE_ADDRESSES: Final = 'service_networks = ["10.99.0.0/24", "fd99::/64"]'
_OWN_ADDRESSES: Final = f"keep_addresses = true\nservice_networks = {json.dumps(TAILSCALE)}"


def set_up(
    fleet: str, address: str, release: Path, settings: Path, say: Callable[[str], None], *, keep: bool = False
) -> None:
    """`address`: where nodes reach this machine; `release`: the folder that they install from; `keep`: nodes keep their
    Tailscale addresses. What an earlier try has left is used. Raises Refused, ConfigError and OSError."""
    _check(release)
    for user in (BROKER, CONTROLLER):
        if _run(["id", user], check=False) != 0:
            _run(["useradd", "--system", "--no-create-home", "--shell", "/usr/sbin/nologin", user])
    if not settings.exists():
        settings.parent.mkdir(mode=0o755, exist_ok=True)
        text = _SETTINGS.format(fleet=fleet, address=address, addresses=_OWN_ADDRESSES if keep else _SERVICE_ADDRESSES)
        kept_files.write(settings, text.encode(), 0o644)
        say(f"{settings}: fleet {fleet}, at {address}")
    config = load(settings)
    if config.join is None or (config.fleet, config.join.address) != (fleet, address):
        raise Refused(f"{settings} already exists, with another fleet or address: edit that file instead")
    if keep and not config.join.keep_addresses:
        raise Refused(
            f"{settings} already exists, for a fleet with service addresses. Leave out --keep-addresses or, if no "
            "node has joined yet, delete that file"
        )
    if config.join.keep_addresses:
        say("nodes keep their Tailscale addresses")
    else:
        say("nodes get new service addresses; a cluster that runs on Tailscale's addresses needs --keep-addresses")
    _offer(release, Path(config.join.release))
    say(f"{config.join.release}: the release that new nodes install")
    provision(config, settings.parent, (), say)
    for unit in _OURS:
        shutil.copyfile(_EXAMPLES / unit, _UNITS / unit)
    _run(["systemctl", "daemon-reload"])
    _run(["systemctl", "enable", "--quiet", "--now", *(unit for unit in _OURS if unit != "vagus-provision.service")])
    # Units and the release must survive a power cut.
    os.sync()
    say("broker and controller are running")


def _check(release: Path) -> None:
    if os.geteuid() != 0:
        raise Refused("root is required: run this with sudo")
    if not Path("/run/systemd/system").is_dir():
        raise Refused("this machine does not run systemd: see docs/install.md#install-by-hand")
    if missing := [
        name for name in _PACKAGES if shutil.which(name, path=f"{os.environ.get('PATH', '')}:/usr/sbin") is None
    ]:
        raise Refused(f"not installed: {', '.join(missing)}; apt-get install -y {' '.join(missing)}")
    if not (release / "SHA256SUMS").exists():
        raise Refused(f"{release} is not a vagus release: pass the release directory with --release")


def _offer(release: Path, target: Path) -> None:
    """All or nothing: a node may be reading there."""
    partial = target.with_name(f".{target.name}.new")
    shutil.rmtree(partial, ignore_errors=True)
    shutil.copytree(release, partial)
    for path in (partial, *partial.rglob("*")):
        path.chmod(0o755 if path.is_dir() else 0o644)
    shutil.rmtree(target, ignore_errors=True)
    partial.replace(target)


def _run(command: Sequence[str], *, check: bool = True) -> int:
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if check and done.returncode != 0:
        raise Refused(f"{' '.join(command[:3])} failed: {(done.stderr or done.stdout).strip()}")
    return done.returncode
