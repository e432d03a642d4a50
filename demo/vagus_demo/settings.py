"""Generates the settings files for the demo's agents and controller."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from vagus_demo.networks import HUB_HOST, PREFIXES, SERVICE_PREFIX

FLEET: Final = "demo"
# Seconds until traffic returns to a recovered overlay. The default of 60 s is too long for someone who is watching.
FAILBACK_HOLD_S: Final = 6.0


def keys_toml(node: str, probe: str) -> str:
    return f'node = "{node}"\nprobe = "{probe}"\n'


def agent_toml(directory: Path, node: str, nodes: Sequence[str], mqtt_port: int) -> str:
    """Return the agent.toml for one of `nodes`, which are connected by two networks."""
    numbers = {name: number for number, name in enumerate(nodes, 1)}
    brokers = [(f"{prefix}{HUB_HOST}", mqtt_port) for prefix in reversed(PREFIXES.values())]
    text = _agent_base_toml(directory, node, [f"{SERVICE_PREFIX}{numbers.pop(node)}"], brokers)
    # Agents probe a link less often while it carries no traffic. The demo's nodes never have traffic, so turn that
    # slowdown off.
    text += "\n[probe]\nquiet_interval_s = 0.25\n"
    for network, prefix in PREFIXES.items():
        text += f'\n[[paths]]\nname = "{network}"\ninterface = "{network}0"\nnetworks = ["{prefix}0/24"]\n'
    for name, number in numbers.items():
        text += f'\n[[peers]]\nname = "{name}"\naddresses = ["{SERVICE_PREFIX}{number}"]\n'
        text += f'via.backup = ["{PREFIXES["backup"]}{number}"]\n'
    return text


def single_agent_toml(directory: Path, node: str, mqtt_port: int) -> str:
    """Return the agent.toml for a single-node demo, which has no peers to probe and changes no routes."""
    text = _agent_base_toml(directory, node, (), [("127.0.0.1", mqtt_port)])
    return f'{text}\n[steering]\nenabled = false\n\n[[paths]]\nname = "tailscale"\ninterface = "tailscale0"\n'


def _agent_base_toml(directory: Path, node: str, addresses: Sequence[str], brokers: Sequence[tuple[str, int]]) -> str:
    servers = ", ".join(f'{{ host = "{host}", port = {port} }}' for host, port in brokers)
    return f"""\
fleet = "{FLEET}"
node = "{node}"
site = "{node.capitalize()}"
addresses = {json.dumps(addresses)}
keys_file = {_toml_string(directory / "keys.toml")}
state_dir = {_toml_string(directory / "state")}

[cluster]
flannel_dir = ""

[mqtt]
protocol = "3.1.1"
brokers = [{servers}]
"""


def controller_toml(directory: Path, nodes: Sequence[str], mqtt_port: int, http_port: int) -> str:
    return f"""\
fleet = "{FLEET}"
name = "controller"
nodes = {json.dumps(nodes)}
fleet_key_file = {_toml_string(directory / "fleet.key")}

[mqtt]
protocol = "3.1.1"
brokers = [{{ host = "127.0.0.1", port = {mqtt_port} }}]

[http]
port = {http_port}
token_file = {_toml_string(directory / "token")}
password_file = {_toml_string(directory / "password")}

[store]
url = {_toml_string(f"sqlite:///{directory}/vagus.db")}

# All nodes run on this machine, and each would report the same full disk or failed service.
# These patterns match every subject but the checks, whose subjects begin with "check:".
[[health]]
name = "[!c]*"

[[health]]
name = "c[!h]*"

[[health]]
name = "ch[!e]*"

[failover]
failback_hold_s = {FAILBACK_HOLD_S}
"""


def _toml_string(value: object) -> str:
    """Format a value as a TOML string, which is a JSON string with non-ASCII characters left unescaped."""
    return json.dumps(str(value), ensure_ascii=False)


def give_consent(directory: Path) -> dict[str, str]:
    """Return the environment in which the demo's agents may search private pages and log in, without a file in /etc."""
    (file := directory / "read-private-pages").touch()
    return {"VAGUS_PRIVATE_PAGES_FILE": str(file)}


def write(files: Mapping[Path, str]) -> None:
    """Write the files so that only their owner can read them."""
    for path, text in files.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch(mode=0o600)
        path.write_text(text)
