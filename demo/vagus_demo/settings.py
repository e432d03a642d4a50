"""The settings files that a person would write for this fleet."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from vagus_demo.networks import MIDDLE, PREFIXES, SERVICE_PREFIX

FLEET: Final = "demo"
# The default is 60 s; here somebody watches and waits.
FAILBACK_HOLD_S: Final = 6.0


def keys(node: str, probe: str) -> str:
    return f'node = "{node}"\nprobe = "{probe}"\n'


def member(directory: Path, node: str, nodes: Sequence[str], mqtt_port: int) -> str:
    """agent.toml of one of `nodes`, between which there are two networks."""
    numbers = {name: number for number, name in enumerate(nodes, 1)}
    brokers = [(f"{prefix}{MIDDLE}", mqtt_port) for prefix in reversed(PREFIXES.values())]
    text = _agent(directory, node, [f"{SERVICE_PREFIX}{numbers.pop(node)}"], brokers)
    # These nodes have no traffic. Their paths are watched as if they had.
    text += "\n[probe]\nquiet_interval_s = 0.25\n"
    for network, prefix in PREFIXES.items():
        text += f'\n[[paths]]\nname = "{network}"\ninterface = "{network}0"\nnetworks = ["{prefix}0/24"]\n'
    for name, number in numbers.items():
        text += f'\n[[peers]]\nname = "{name}"\naddresses = ["{SERVICE_PREFIX}{number}"]\n'
        text += f'via.backup = ["{PREFIXES["backup"]}{number}"]\n'
    return text


def alone(directory: Path, node: str, mqtt_port: int) -> str:
    """agent.toml of this machine as the only node: it has nobody to probe, and no routes to change."""
    text = _agent(directory, node, (), [("127.0.0.1", mqtt_port)])
    return f'{text}\n[steering]\nenabled = false\n\n[[paths]]\nname = "overlay"\ninterface = "tailscale0"\n'


def _agent(directory: Path, node: str, addresses: Sequence[str], brokers: Sequence[tuple[str, int]]) -> str:
    servers = ", ".join(f'{{ host = "{host}", port = {port} }}' for host, port in brokers)
    return f"""\
fleet = "{FLEET}"
node = "{node}"
site = "{node.capitalize()}"
addresses = {json.dumps(addresses)}
keys_file = {_text(directory / "keys.toml")}
state_dir = {_text(directory / "state")}

[cluster]
flannel_dir = ""

[mqtt]
protocol = "3.1.1"
brokers = [{servers}]
"""


def controller(directory: Path, nodes: Sequence[str], mqtt_port: int, http_port: int) -> str:
    return f"""\
fleet = "{FLEET}"
name = "controller"
nodes = {json.dumps(nodes)}
fleet_key_file = {_text(directory / "fleet.key")}

[mqtt]
protocol = "3.1.1"
brokers = [{{ host = "127.0.0.1", port = {mqtt_port} }}]

[http]
port = {http_port}
token_file = {_text(directory / "token")}
password_file = {_text(directory / "password")}

[store]
url = {_text(f"sqlite:///{directory}/vagus.db")}

[failover]
failback_hold_s = {FAILBACK_HOLD_S}
"""


def _text(value: object) -> str:
    """As TOML has it: JSON's way, with every character as it is."""
    return json.dumps(str(value), ensure_ascii=False)


def write(files: Mapping[Path, str]) -> None:
    """Each for its owner alone."""
    for path, text in files.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch(mode=0o600)
        path.write_text(text)
