"""Plans the changes to Tailscale and the firewall, and which of them need the user's consent. Does no I/O."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Sequence
from ipaddress import ip_network
from typing import Final, NamedTuple

from vagus_install.survey import Firewall, Network, TailscalePrefs, UsedNetwork

Command = Sequence[str]

_TAILSCALE_RANGES: Final = (ip_network("100.64.0.0/10"), ip_network("fd7a:115c:a1e0::/48"))


class ExternalStep(NamedTuple):
    """One change to Tailscale or the firewall.

    `risk` explains why the step needs the user's consent, or is "" if no consent is needed. `harmful` is true if the
    step would cause damage on this machine. A harmful step is only suggested to the user, and never run.
    """

    purpose: str
    commands: Sequence[Command]
    undo: Sequence[Command] = ()
    risk: str = ""
    harmful: bool = False

    @property
    def command_line(self) -> str:
        return " && ".join(map(shlex.join, self.commands))

    @property
    def manual_command_line(self) -> str:
        """The command line for a user to paste."""
        return " && ".join(f"sudo {shlex.join(command)}" for command in self.commands)


def overlaps(wanted: Iterable[Network], used: Sequence[UsedNetwork]) -> list[tuple[Network, UsedNetwork]]:
    return [
        (network, other)
        for network in wanted
        for other in used
        if network.version == other.network.version and network.overlaps(other.network)
    ]


def routes(addresses: Iterable[str]) -> list[str]:
    """Return the routes that Tailscale must advertise: the service addresses outside Tailscale's own ranges."""
    return [
        str(host) for host in map(ip_network, addresses) if not any(host[0] in network for network in _TAILSCALE_RANGES)
    ]


def tailscale_steps(
    state: TailscalePrefs, addresses: Iterable[str], local: Sequence[UsedNetwork]
) -> Iterator[ExternalStep]:
    own_routes = routes(addresses)
    if missing := [route for route in own_routes if route not in state.advertised]:
        yield ExternalStep("advertise the service addresses", [_advertise_command([*state.advertised, *missing])])
    if own_routes and not state.accepts_routes:
        captured = overlaps(state.offered, local)
        risk = "If a machine of the tailnet advertises this machine's LAN, the LAN no longer reaches this machine."
        if captured:
            risk = (
                f"Another machine advertises {captured[0][0]}, so this would cut this machine off its own network on "
                f"{captured[0][1].by}. Withdraw that route first."
            )
        command, undo = (("tailscale", "set", f"--accept-routes={value}") for value in ("true", "false"))
        yield ExternalStep("reach the other nodes' service addresses", [command], [undo], risk, harmful=bool(captured))


def withdraw_commands(state: TailscalePrefs, addresses: Iterable[str]) -> list[Command]:
    own_routes = routes(addresses)
    remaining = [route for route in state.advertised if route not in own_routes]
    return [_advertise_command(remaining)] if len(remaining) < len(state.advertised) else []


def restore_command(state: TailscalePrefs, own_routes: Iterable[str]) -> Command | None:
    """Return the command that advertises the missing `own_routes` again, or None if none of them is missing.

    A route does not count as missing if a larger advertised route contains it.
    """
    # Ignore an exit node's default route (/0), because other nodes do not use it to reach this node's addresses.
    advertised = [network for network in map(ip_network, state.advertised) if network.prefixlen]
    missing = [
        str(route)
        for route in map(ip_network, own_routes)
        if not any(route[0] in network and route[-1] in network for network in advertised)
    ]
    return _advertise_command([*state.advertised, *missing]) if missing else None


def _advertise_command(routes: Iterable[str]) -> Command:
    return "tailscale", "set", f"--advertise-routes={','.join(routes)}"


def open_interface(firewall: Firewall, interface: str) -> ExternalStep:
    purpose, risk = "let the backup through the firewall", "Other nodes then reach every port of this machine over it."
    if firewall == "ufw":
        return _ufw_step(purpose, risk, "in", "on", interface)
    return _firewalld_step(purpose, risk, "interface", interface, "--zone=trusted")


def open_port(firewall: Firewall, port: str, service: str) -> ExternalStep:
    """Return the step that opens a firewall port, given in a form such as "8883/tcp"."""
    purpose, risk = f"let nodes reach {service}", f"This opens {port} to every address."
    return _ufw_step(purpose, risk, port) if firewall == "ufw" else _firewalld_step(purpose, risk, "port", port)


def open_to_tailnet(firewall: Firewall, port: int, service: str) -> ExternalStep:
    purpose, risk = f"let your devices reach {service}", f"This opens {port}/tcp to your tailnet only."
    if firewall == "ufw":
        return _ufw_step(purpose, risk, "in", "on", "tailscale0", "to", "any", "port", str(port), "proto", "tcp")
    rule = f"rule family=ipv4 source address={_TAILSCALE_RANGES[0]} port port={port} protocol=tcp accept"
    return _firewalld_step(purpose, risk, "rich-rule", rule)


def open_to_lan(firewall: Firewall, address: str, port: int, service: str) -> ExternalStep:
    purpose, risk = f"let devices on your LAN reach {service}", f"This opens {port}/tcp on {address} only."
    if firewall == "ufw":
        return _ufw_step(purpose, risk, "to", address, "port", str(port), "proto", "tcp")
    rule = f"rule family=ipv4 destination address={address} port port={port} protocol=tcp accept"
    return _firewalld_step(purpose, risk, "rich-rule", rule)


def _ufw_step(purpose: str, risk: str, *rule: str) -> ExternalStep:
    return ExternalStep(purpose, [("ufw", "allow", *rule)], [("ufw", "delete", "allow", *rule)], risk)


def _firewalld_step(purpose: str, risk: str, kind: str, value: str, *zone: str) -> ExternalStep:
    # Change both the permanent and the runtime rules, because --reload would drop other programs' runtime rules.
    add, remove = (
        [("firewall-cmd", *scope, *zone, f"--{verb}-{kind}={value}") for scope in (("--permanent",), ())]
        for verb in ("add", "remove")
    )
    return ExternalStep(purpose, add, remove, risk)
