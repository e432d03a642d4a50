"""The list of changes with which the join line starts, and the summary with which it ends."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any


def listing(title: str, items: Iterable[str]) -> str:
    return "\n  - ".join((title, *items)) + "\n"


def node_changes(node: str, *, monitor_only: bool, keep: bool) -> list[str]:
    """List what becoming a node changes on a machine. `keep` is whether it keeps its Tailscale addresses."""
    agent = f"start vagus-agent as {f'node {node}' if node else 'a new node'}, with its settings in /etc/vagus"
    credentials = "give the agent a copy of any etcd or k3s client certificate found here"
    if monitor_only:
        return [agent, credentials, "change no route, firewall rule or interface until you turn failover on"]
    return [
        agent,
        credentials,
        "add the interface wg-vagus, routing table 5180 and vagus' nftables tables",
        "copy the Tailscale addresses to lo, and adapt Tailscale's firewall and flannel"
        if keep
        else "add service addresses to lo, and advertise them in Tailscale",
        *(["keep the fleet's MagicDNS names in /etc/hosts"] if keep else []),
        "ask before it changes ufw or firewalld",
    ]


def summary(
    parameters: Mapping[str, Any],
    addresses: Sequence[str],
    state: Mapping[str, Any],
    *,
    was_monitored: bool | None = None,
) -> Iterator[str]:
    """Yield the last lines of the output.

    `state` is the controller's answer about the node's paths. `was_monitored` is None if the machine was not a node.
    """
    name, kind = parameters["node"], "its Tailscale" if parameters["keep"] else "the service"
    yield f"This machine is node {name} of fleet {parameters['fleet']}, with {kind} address {' and '.join(addresses)}."
    if state["others"]:
        yield f"Proven: {state['proven']} of {state['paths']} paths to the other nodes ({state['others']})."
    yield from problems(state)
    if parameters["monitor_only"]:
        yield "vagus only monitors it. `sudo vagus-agent doctor` checks the installation."
    else:
        yield "`sudo vagus-agent doctor` shows anything that would block a failover."
    if was_monitored in (None, parameters["monitor_only"]):
        purpose = "undo this" if was_monitored is None else "remove it"
        yield (
            f"To {purpose}: `sudo vagusctl nodes remove {name}` on the controller, "
            "then `sudo vagus-agent uninstall` here."
        )
    else:
        command = (
            f"sudo vagusctl nodes failover off {name}" if was_monitored else f"sudo vagusctl nodes failover on {name}"
        )
        yield f"To undo this: `{command}` on the controller, then paste its line here."


def problems(state: Mapping[str, Any]) -> Iterator[str]:
    yield from (f"  {problem}" for problem in state["problems"])
    if missing := max(state["others"] - state["peers"], 0):
        yield f"  {missing} of the other nodes have not connected yet: see `sudo vagusctl nodes` on the controller."


def slow_board(node: str) -> str:
    return (
        "This Pi has one slow core. If no other node depends on it, only monitor it: run "
        f"`sudo vagusctl nodes failover off {node}` on the controller. Add other such Pis with --monitor."
    )


def missing_platform(platform: str) -> str:
    label = "32-bit ARM (armv7l)" if platform == "armv7l" else platform
    return (
        f"nothing was changed: the controller has no build for {label} yet.\n"
        "Run this in the clone on the controller, and then the same line again here:\n"
        f"  sudo scripts/set-up-controller --platform {platform}\n"
        "If the controller was not set up from a clone, see docs/recipes/releases.md#build-a-release"
    )
