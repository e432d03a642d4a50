"""`vagus-agent routes show|clear` lists or removes vagus's routes in the kernel, without a broker or daemon."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Literal

import msgspec

from vagus_agent.base.kernel.entries import Route
from vagus_agent.base.kernel.routes import Kernel, Netlink, SteeringError
from vagus_agent.config import Config
from vagus_agent.diagnostics import access_rules
from vagus_agent.failover.cluster import changes, lent_address
from vagus_agent.failover.routing import layout
from vagus_agent.failover.routing.layout import OVERRIDE_METRIC
from vagus_agent.failover.routing.new_address import rules_for_new_address
from vagus_agent.failover.routing.steering import clear as clear_kernel
from vagus_agent.failover.routing.steering import installed_overrides
from vagus_agent.links.routes.lookup import destinations, own_address, path_of
from vagus_agent.links.routes.rules import rules_ahead, wanted_rules
from vagus_protocol.phrases import count
from vagus_runtime.output import echo
from vagus_runtime.wrapping import terminal_width, wrap

_NOTES = {"ok": "", "missing": "MISSING", "left-over": "left over"}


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
        """Return the remark that follows the route."""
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
    host_changes, access, read_error = [], None, ""
    try:
        host_changes, access = changes.list_changes(config), access_rules.read_listing(config)
    except OSError as error:
        read_error = f"The other changes to this host cannot be read ({error.strerror}). Run this again with sudo."
    if json:
        output = {"node": config.node, "rules": rules, "routes": routes, "host": None if read_error else host_changes}
        echo(msgspec.json.encode({**output, "access": access}).decode())
        return
    states = [*(rule.state for rule in rules), *(route.state for route in routes), *(c.state for c in host_changes)]
    states += [access.table] if access is not None and access.table != "none" else []
    sections = [
        wrap(_verdict(config.node, states), terminal_width()),
        ["Rules", *_align([(rule.rule, _NOTES[rule.state]) for rule in rules], "  ")],
        [f"Routes in table {config.steering.table}", *_format_groups(map(_route_row, routes))] if routes else [],
        wrap(read_error, terminal_width()),
    ]
    if host_changes:
        rows = ((change.setting, (change.change, _NOTES[change.state])) for change in host_changes)
        sections.append(["Other changes to this host, by setting", *_format_groups(rows)])
    if access is not None:
        sections.append([*access_rules.format_listing(access, terminal_width())])
    echo("\n\n".join("\n".join(section) for section in sections if section))


def _verdict(node: str, states: Sequence[str]) -> str:
    if wrong := sum(state != "ok" for state in states):
        return (
            f"Found {count(wrong, 'difference')} from the settings of {node}. A running agent repairs its own rules "
            "and routes. For anything that remains, run `sudo vagus-agent doctor`."
        )
    return f"The rules and routes of {node} match its settings."


def _format_groups(rows: Iterable[tuple[str, tuple[str, ...]]]) -> Iterator[str]:
    """Yield each heading once, followed by its rows in aligned columns."""
    groups: dict[str, list[tuple[str, ...]]] = {}
    for heading, row in rows:
        groups.setdefault(heading, []).append(row)
    for heading, group in groups.items():
        yield f"  {heading}"
        yield from _align(group, "    ")


def _align(rows: Sequence[tuple[str, ...]], indent: str) -> Iterator[str]:
    """Align the columns. The last one is a note, which gets its own line if the terminal is too narrow for it."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for *cells, note in rows:
        line = indent + "  ".join(cell.ljust(width) for cell, width in zip(cells, widths, strict=False))
        if not note or len(f"{line}  {note}") <= terminal_width():
            yield f"{line}  {note}".rstrip()
        else:
            yield from (line.rstrip(), f"{indent}  ({note})")


async def _route_lines(config: Config, kernel: Kernel) -> list[RouteLine]:
    table = await kernel.routes()
    wanted = (await current_wanted_routes(config, kernel)).routes
    lines: list[RouteLine] = []
    unmatched = set(table.own)
    for peer in config.peers:
        for destination in destinations(peer):
            source = own_address(config, destination.version)
            lookup = None
            if source and destination.num_addresses == 1 and destination.version in kernel.families:
                lookup = await kernel.lookup(str(destination.network_address), str(source))
            used = False
            routes = [route for route in table.own | wanted if route.destination == str(destination)]
            for route in sorted(routes, key=lambda route: route.metric):
                unmatched.discard(route)
                line = _route_line(peer.name, route, path_of(config, peer, route.family, route.device, route.gateway))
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
    wanted = wanted_rules(config, kernel.families) | await rules_ahead(kernel, config, rules)
    wanted |= await rules_for_new_address(kernel, config)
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


def _route_row(line: RouteLine) -> tuple[str, tuple[str, ...]]:
    """Return the heading under which the route is listed, and its columns."""
    via = f"via {line.gateway} " if line.gateway else ""
    target = f"{via}dev {line.device}" if line.device else line.kind
    return f"{line.peer} {line.destination}".strip(), (line.path or "-", target, f"metric {line.metric}", line.note)


async def _clear(config: Config, kernel: Kernel, overrides_only: bool, json: bool) -> None:
    removed = await clear_kernel(kernel, config, overrides_only)
    try:
        removed += [] if overrides_only else changes.clear(config) + await lent_address.withdraw(config)
    except OSError as error:
        raise SteeringError(f"cannot undo the changes of [cluster] and [copies]: {error.strerror}") from error
    try:
        access_removed, kept = ([], []) if overrides_only else access_rules.clear(config)
    except OSError as error:
        raise SteeringError(f"cannot remove the access rules: {error.strerror}") from error
    removed += access_removed
    if json:
        output = {"node": config.node, "removed": [str(item) for item in removed]}
        echo(msgspec.json.encode({**output, "kept": kept} if kept else output).decode())
        return
    for line in removed:
        echo(f"removed {line}")
    noun = "override" if overrides_only else "rule or route"
    if not removed:
        echo(f"nothing to remove: no vagus {noun} is installed")
    elif not overrides_only:
        echo("A running agent restores them. To remove them for good, stop it first.")
    for line in kept:
        text = (
            f"Kept the {line}, because the backup would otherwise be open to every peer. "
            "`sudo systemctl stop vagus-tunnel` removes it together with the backup."
        )
        echo("\n".join(wrap(text, terminal_width())))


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
