"""`vagusctl nodes`, which lists, adds, removes and exports nodes."""

from __future__ import annotations

import json as codec
from enum import StrEnum
from functools import partial
from typing import Annotated
from urllib.parse import quote

import typer

from vagus_controller.ctl.client import CtlError, decode
from vagus_controller.ctl.node_columns import print_nodes
from vagus_controller.ctl.node_profiles import nodes_label, nodes_replace, nodes_site
from vagus_controller.ctl.output import Json, api_client, show
from vagus_controller.ctl.shared_lines import AllowUpgrades, Frugal, lines, upgrade_permission
from vagus_controller.ctl.site_summary import ListAll, OnlySite, check_site_option
from vagus_controller.models.records import LedgerEntry
from vagus_controller.models.views import AddedView, JoiningView, LineView, NodeView

# The `vagusctl nodes` command group. Without a subcommand it lists the nodes.
nodes = typer.Typer(invoke_without_command=True)
nodes.add_typer(lines, name="lines")


@nodes.callback()
def nodes_list(context: typer.Context, every: ListAll = False, site: OnlySite = None, json: Json = False) -> None:
    """List the nodes with their state and load, or add or remove one."""
    if context.invoked_subcommand is None:
        check_site_option(site, json=json)
        render = partial(print_nodes, every=every, site=site)
        show(json, api_client(context).request("GET", "/nodes"), tuple[NodeView, ...], render)


@nodes.command("add")
def nodes_add(
    context: typer.Context,
    name: Annotated[str, typer.Argument(metavar="NAME", help='A name, or a label such as "Front door".')],
    site: Annotated[str, typer.Option("--site", help="The node's location, for display and grouping.")] = "",
    endpoint: Annotated[
        str,
        typer.Option(
            "--endpoint",
            metavar="HOST:PORT",
            help="The node's public address, if a router forwards a port to its UDP 51820. Only one node needs this.",
        ),
    ] = "",
    again: Annotated[
        bool, typer.Option("--again", help="Add the node again, after replacing its disk or hardware.")
    ] = False,
    monitored: Annotated[
        bool | None,
        typer.Option(
            "--monitor/--failover",
            show_default=False,
            help="Only monitor the node, or give it a backup too. The default is the choice made at setup.",
        ),
    ] = None,
    allow_upgrades: AllowUpgrades = False,
    frugal: Frugal = False,
    json: Json = False,
) -> None:
    """Add a node, and print the command that installs vagus on it.

    Run that command on the new node. It works once, and expires after an hour.
    """
    choices = ({} if monitored is None else {"monitored": monitored}) | upgrade_permission(allow=allow_upgrades)
    choices |= {"frugal": True} if frugal else {}
    data = api_client(context).request(
        "POST", "/joining", {"name": name, "site": site, "endpoint": endpoint, "again": again, **choices}
    )
    created = decode(data, LineView)
    if created.name != name and not json:
        typer.echo(f"In commands, this node's name is {created.name}.", err=True)
    typer.echo(data.decode() if json else created.line)


nodes.command("label")(nodes_label)
nodes.command("site")(nodes_site)
nodes.command("replace")(nodes_replace)


class OnOff(StrEnum):
    ON = "on"
    OFF = "off"


@nodes.command("failover")
def nodes_failover(
    context: typer.Context,
    choice: Annotated[OnOff, typer.Argument(metavar="on|off", help="With off, a node is only monitored.")],
    names: Annotated[
        list[str] | None, typer.Argument(metavar="NAME...", help="Nodes that were added with `nodes add`.")
    ] = None,
    every_node: Annotated[bool, typer.Option("--all", help="All such nodes, except the controller's own.")] = False,
) -> None:
    """Turn a node's failover on or off, and print the command that applies this.

    Run that command on the node within an hour. Open connections survive.
    """
    if bool(names) == every_node:
        raise typer.BadParameter("give either the names of the nodes or --all")
    client = api_client(context)
    if not names:
        added = decode(client.request("GET", "/joining"), JoiningView).nodes
        names = [node.name for node in added if node.joined_at is not None and not node.on_controller]
    for name in names:
        path = f"/joining/{quote(name, safe='')}/failover"
        if line := decode(client.request("POST", path, {"enabled": choice is OnOff.ON}), LineView).line:
            typer.echo(f"Run this on {name}:", err=True)
            typer.echo(line)
        else:
            typer.echo(f"{name} is only monitored, and stays so. Nothing needs to be run on it.", err=True)


@nodes.command("frugal")
def nodes_frugal(
    context: typer.Context,
    choice: Annotated[OnOff, typer.Argument(metavar="on|off", help="With on, a node talks only to the controller.")],
    names: Annotated[list[str], typer.Argument(metavar="NAME...", help="Monitored nodes.")],
) -> None:
    """Make a monitored node save data, or end that.

    A frugal node reports every 30 s, and has no peers. vagus does not check its connections to other nodes, and cannot
    tell why it has gone silent.
    """
    is_on = choice is OnOff.ON
    for name in names:
        api_client(context).request("PATCH", f"/nodes/{quote(name, safe='')}", {"frugal": is_on})
        typer.echo(f"{name} is frugal, so no peer checks its connections." if is_on else f"{name} is not frugal.")


@nodes.command("remove")
def nodes_remove(
    context: typer.Context,
    name: Annotated[str, typer.Argument(metavar="NAME", help="A node that was added with `nodes add`.")],
) -> None:
    """Remove a node and revoke its broker password.

    The controller restarts to apply this. No traffic moves.
    """
    api_client(context).request("DELETE", f"/joining/{quote(name, safe='')}")
    typer.echo(f"{name} removed")


class PeerChoice(StrEnum):
    FEW = "few"
    ALL = "all"


@nodes.command("peers")
def nodes_peers(
    context: typer.Context,
    choice: Annotated[PeerChoice, typer.Argument(metavar="few|all", help="How many peers a monitored node probes.")],
) -> None:
    """Choose whether monitored nodes probe a few peers, or all.

    This applies to fleets of more than 20 nodes. A new fleet starts with few, and an upgraded one with all. Nodes that
    fail over always probe each other.
    """
    data = api_client(context).request("POST", "/peers", {"every_pair": choice is PeerChoice.ALL})
    typer.echo(decode(data, LedgerEntry).reason)


@nodes.command("export")
def nodes_export(
    context: typer.Context,
    name: Annotated[str, typer.Argument(metavar="NAME", help="A node that was added with `nodes add`.")],
) -> None:
    """Print one node's settings for an Ansible inventory."""
    added = decode(api_client(context).request("GET", "/joining"), JoiningView).nodes
    node = next((entry for entry in added if entry.name == name and entry.joined_at is not None), None)
    if node is None:
        joined_names = ", ".join(entry.name for entry in added if entry.joined_at is not None) or "none"
        raise CtlError(
            f"{name} was not added with a join line, or is in the settings file; joined nodes: {joined_names}"
        )
    typer.echo(as_inventory(node), nl=False)


def as_inventory(node: AddedView) -> str:
    # Import here and not at the top of the file. This import loads the controller's settings module, which would slow
    # down every other command.
    from vagus_controller.joining.settings import TUNNEL_PORT, nat_port

    host, _, port = node.endpoint.rpartition(":")
    values: dict[str, object] = {"vagus_site": node.site, "vagus_service_addresses": node.addresses}
    if node.backup_addresses:
        values["vagus_backup_addresses"] = node.backup_addresses
        values["vagus_backup_endpoint"] = host.strip("[]")
        values["vagus_backup_port"] = int(port) if port else nat_port(node.backup_addresses[0])
    else:
        values["vagus_monitor_only"] = True
    non_default = {key: value for key, value in values.items() if value not in ("", TUNNEL_PORT)}
    # JSON strings and lists are also valid YAML.
    texts = {key: codec.dumps(value, ensure_ascii=False) for key, value in non_default.items()}
    # Mark values that contain "{" as !unsafe, or Ansible would evaluate them as templates.
    lines = [f"{key}: {'!unsafe ' if '{' in text else ''}{text}" for key, text in texts.items()]
    ssh = f"ansible_host: {codec.dumps(host.strip('[]'))}" if host else "# ansible_host: the node's SSH address"
    return f"vagus_nodes:\n  hosts:\n    {node.name}:\n" + "".join(f"      {line}\n" for line in (ssh, *lines))
