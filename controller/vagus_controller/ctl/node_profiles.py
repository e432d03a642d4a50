"""`vagusctl nodes label`, `site` and `replace`."""

from __future__ import annotations

from typing import Annotated
from urllib.parse import quote

import typer

from vagus_controller.ctl.client import decode
from vagus_controller.ctl.output import api_client
from vagus_controller.models.phrases import printable
from vagus_controller.models.profiles import ProfileView

NodeName = Annotated[str, typer.Argument(metavar="NAME", help="Node name.")]


def nodes_label(
    context: typer.Context,
    name: NodeName,
    label: Annotated[str, typer.Argument(metavar="LABEL", help='Such as "Front door". "" removes the label.')],
) -> None:
    """Give a node a label for the page and notifications.

    Commands, metrics and topics keep using the node's name.
    """
    node = _send(context, "PATCH", name, "", {"label": label})
    typer.echo(printable(f'{node.name} is now shown as "{node.label}"' if node.label else f"{node.name} has no label"))


def nodes_site(
    context: typer.Context,
    name: NodeName,
    site: Annotated[str | None, typer.Argument(metavar="SITE", help="An existing site, or a new one.")] = None,
    reset: Annotated[bool, typer.Option("--reset", help="Use the site in the node's own settings again.")] = False,
) -> None:
    """Move a node to another site.

    The new site's rules, maintenance windows, mutes and channels apply at once.
    """
    if reset == (site is not None):
        raise typer.BadParameter("give either a site or --reset")
    node = _send(context, "PATCH", name, "", {"site": site})
    typer.echo(printable(f"{node.name} is now at site {node.site}" if node.site else f"{node.name} has no site"))


def nodes_replace(
    context: typer.Context,
    old: Annotated[str, typer.Argument(metavar="OLD", help="The node that has stopped reporting.")],
    new: Annotated[str, typer.Argument(metavar="NEW", help="The node that has taken its place.")],
) -> None:
    """Remove a node, and give its label, site and rules to another.

    Use this when a new card or board has joined under another name. The controller restarts. No traffic moves.
    """
    node = _send(context, "POST", old, "/replace", {"by": new})
    typer.echo(printable(f"{node.name} has replaced {old}, and taken over its rules."))
    typer.echo(printable(f"Label: {node.label or 'none'}. Site: {node.site or 'none'}."))


def _send(context: typer.Context, method: str, name: str, action: str, body: dict[str, object]) -> ProfileView:
    client = api_client(context)
    return decode(client.request(method, f"/nodes/{quote(name, safe='')}{action}", body), ProfileView)
