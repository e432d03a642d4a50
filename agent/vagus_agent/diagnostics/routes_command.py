"""`vagus-agent routes show|clear` lists or removes vagus's routes in the kernel, without a broker or daemon."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import Literal

import msgspec

from vagus_agent.cluster import changes
from vagus_agent.config import Config
from vagus_agent.kernel.entries import Route
from vagus_agent.kernel.routes import Kernel, Netlink, SteeringError
from vagus_agent.routing import layout
from vagus_agent.routing.layout import OVERRIDE_METRIC
from vagus_agent.routing.steering import clear as clear_kernel
from vagus_agent.routing.steering import installed_overrides, rules_ahead

_HEADINGS = ("PEER", "DESTINATION", "PATH", "VIA", "METRIC", "NOTE")


@dataclass(frozen=True, slots=True)
class RouteLine:
    """One line of `routes show`: a route that is installed, or that should be installed.

    The state "left-over" means that the route's peer or table is not in the configuration. The state "foreign" means
    that another routing protocol has put the route into vagus's table. `in_use` is True if packets to the peer
    currently use the route.
    """

    peer: str
    destination: str
    path: str
    gateway: str
    device: str
    kind: str
    metric: int
    state: Literal["ok", "missing", "unwanted", "left-over", "foreign"] = "ok"
    override: bool = False
    in_use: bool = False
    table: int | None = None

    @property
    def note(self) -> str:
        """Return the text for the NOTE column."""
        location = f"in table {self.table}" if self.table is not None else "no such peer"
        states = {
            "ok": "",
            "missing": "MISSING",
            "unwanted": "not wanted",
            "left-over": f"left over{' ' if self.table is not None else ': '}{location}",
            "foreign": "another protocol's",
        }
        notes = ("override" if self.override else "", states[self.state], "in use" if self.in_use else "")
        return ", ".join(filter(None, notes))


@dataclass(frozen=True, slots=True)
class RuleLine:
    rule: str
    state: Literal["ok", "missing", "left-over"]


def show(config: Config, *, json: bool = False) -> int:
    """Print vagus's rules and routes. Return exit code 1 if the kernel cannot be read."""
    return _with_kernel(config, lambda kernel: _show(config, kernel, json))


def clear(config: Config, overrides_only: bool, *, json: bool = False) -> int:
    """Remove vagus's routes and rules, and the changes of `[cluster]` and `[copies]`. Return exit code 1 on failure.

    With `overrides_only`, remove only the routes that move peers off their primary path.
    """
    return _with_kernel(config, lambda kernel: _clear(config, kernel, overrides_only, json))


async def current_wanted_routes(config: Config, kernel: Kernel) -> layout.WantedRoutes:
    """Return the routes that should exist, given the current interfaces and the peers that have been moved."""
    interfaces = {path.name: await kernel.interface(path.interface) for path in config.paths}
    indexes = {name: interface.index if interface and interface.up else None for name, interface in interfaces.items()}
    wanted = layout.wanted_routes(config, indexes, installed_overrides(config, (await kernel.routes()).own))
    families = kernel.families
    return layout.WantedRoutes(frozenset(route for route in wanted.routes if route.family in families), wanted.missing)


async def _show(config: Config, kernel: Kernel, json: bool) -> None:
    routes = await _route_lines(config, kernel)
    rules = await _rule_lines(config, kernel)
    host_changes, read_error = [], ""
    try:
        host_changes = changes.list_changes(config)
    except OSError as error:
        read_error = f"changes outside the table cannot be read ({error.strerror}): run it with sudo"
    if json:
        output = {"node": config.node, "rules": rules, "routes": routes, "host": None if read_error else host_changes}
        _echo(msgspec.json.encode(output).decode())
        return
    for rule in rules:
        note = {"ok": "", "missing": "   MISSING", "left-over": "   left over"}[rule.state]
        _echo(f"{rule.rule}{note}")
    _echo("")
    _print_table(_HEADINGS, [_row(route) for route in routes])
    _echo("")
    if read_error:
        _echo(read_error)
    else:
        notes = {"ok": "", "missing": "MISSING", "left-over": "left over"}
        headings = f"OUTSIDE TABLE {config.steering.table}", "SETTING", "NOTE"
        _print_table(headings, [(line.change, line.setting, notes[line.state]) for line in host_changes])


def _print_table(headings: tuple[str, ...], rows: list[tuple[str, ...]]) -> None:
    widths = [max(map(len, column)) for column in zip(headings, *rows, strict=True)]
    for row in (headings, *rows):
        _echo("  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip())


async def _route_lines(config: Config, kernel: Kernel) -> list[RouteLine]:
    table = await kernel.routes()
    wanted = (await current_wanted_routes(config, kernel)).routes
    lines: list[RouteLine] = []
    unmatched = set(table.own)
    for peer in config.peers:
        for destination in layout.destinations(peer):
            source = layout.own_address(config, destination.version)
            lookup = None
            if source and destination.num_addresses == 1 and destination.version in kernel.families:
                lookup = await kernel.lookup(str(destination.network_address), str(source))
            used = False
            routes = [route for route in table.own | wanted if route.destination == str(destination)]
            for route in sorted(routes, key=lambda route: route.metric):
                unmatched.discard(route)
                line = _route_line(
                    peer.name, route, layout.path_of(config, peer, route.family, route.device, route.gateway)
                )
                if route not in table.own:
                    line = replace(line, state="missing")
                elif route not in wanted:
                    line = replace(line, state="unwanted")
                elif lookup and not used and not lookup.error and lookup.table == config.steering.table:
                    used = (route.device, route.gateway) == (lookup.device, lookup.gateway)
                    line = replace(line, in_use=used)
                lines.append(line)
    lines += [replace(_route_line("", route), state="left-over") for route in sorted(unmatched, key=str)]
    lines += [
        replace(_route_line("", stray.route), state="left-over", table=stray.table)
        for stray in sorted(await kernel.strays(), key=str)
    ]
    return lines + [replace(_route_line("", route), state="foreign") for route in sorted(table.foreign, key=str)]


async def _rule_lines(config: Config, kernel: Kernel) -> list[RuleLine]:
    rules = await kernel.rules()
    wanted = layout.wanted_rules(config, kernel.families) | await rules_ahead(kernel, config, rules)
    return [
        *(RuleLine(str(rule), "ok" if rule in rules else "missing") for rule in sorted(wanted, key=str)),
        *(
            RuleLine(str(rule), "left-over")
            for rule in sorted(rules - wanted, key=str)
            if rule.protocol == config.steering.protocol
        ),
    ]


def _route_line(peer: str, route: Route, path: str | None = None) -> RouteLine:
    return RouteLine(
        peer=peer,
        destination=route.destination,
        path=path or "",
        gateway=route.gateway or "",
        device=route.device or "",
        kind=route.kind,
        metric=route.metric,
        override=bool(peer) and route.metric == OVERRIDE_METRIC,
    )


def _row(line: RouteLine) -> tuple[str, ...]:
    via = f"{line.gateway} dev {line.device}" if line.gateway else line.device or line.kind
    return line.peer or "-", line.destination, line.path or "-", via, str(line.metric), line.note


async def _clear(config: Config, kernel: Kernel, overrides_only: bool, json: bool) -> None:
    removed = await clear_kernel(kernel, config, overrides_only)
    try:
        removed += [] if overrides_only else changes.clear(config)
    except OSError as error:
        raise SteeringError(f"cannot undo the changes of [cluster] and [copies]: {error.strerror}") from error
    if json:
        _echo(msgspec.json.encode({"node": config.node, "removed": [str(item) for item in removed]}).decode())
        return
    for line in removed:
        _echo(f"removed {line}")
    noun = "override" if overrides_only else "rule or route"
    if not removed:
        _echo(f"nothing to remove: no vagus {noun} is installed")
    elif not overrides_only:
        _echo("a running vagus-agent restores them: stop it first to remove them for good")


def _with_kernel(config: Config, work: Callable[[Kernel], Awaitable[None]]) -> int:
    async def run() -> None:
        kernel = Netlink(config.steering)
        await kernel.open()
        try:
            await work(kernel)
        finally:
            await kernel.close()

    try:
        asyncio.run(run())
    except SteeringError as error:
        sys.stderr.write(f"vagus-agent: {error}\n")
        return 1
    return 0


def _echo(line: str) -> None:
    sys.stdout.write(line + "\n")
