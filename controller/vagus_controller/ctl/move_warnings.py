"""Warns about the traffic that a move would interrupt, before vagusctl requests the move."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Final

import typer

from vagus_controller.ctl.client import ApiClient, CtlError, decode
from vagus_controller.ctl.output import new_console
from vagus_controller.ctl.prose import print_wrapped
from vagus_controller.models.names import fold, parse_pair, same_name
from vagus_controller.models.phrases import count
from vagus_controller.models.views import FleetView, MoveWarning
from vagus_protocol.messages import UnprotectedCode

_MAX_SHOWN: Final = 8


def warn(client: ApiClient, scope: str, targets: Sequence[str], *, may_prompt: bool) -> None:
    """Print the warnings for the selected pairs to stderr. `scope` is "pair", "node", "site" or "fleet".

    If the move would reset an open session, ask the user to confirm. The question is asked only in a terminal, so it
    never blocks a script.
    """
    warnings = _select_warnings(decode(client.request("GET", "/fleet"), FleetView), scope, targets)
    warnings.sort(key=lambda warning: warning.code != UnprotectedCode.TAILSCALE_SESSION)
    console = new_console(stderr=True)
    for warning in warnings[:_MAX_SHOWN]:
        print_wrapped(console, f"Warning: {warning.text}")
    if len(warnings) > _MAX_SHOWN:
        print_wrapped(
            console, f"To see {count(len(warnings) - _MAX_SHOWN, 'more warning')}, run `sudo vagusctl survival`."
        )
    cuts_session = bool(warnings) and warnings[0].code == UnprotectedCode.TAILSCALE_SESSION
    interactive = may_prompt and sys.stdin.isatty() and sys.stdout.isatty()
    if cuts_session and interactive and not typer.confirm("Move the traffic anyway?", err=True):
        raise CtlError("cancelled: nothing was moved")


def _select_warnings(fleet: FleetView, scope: str, targets: Sequence[str]) -> list[MoveWarning]:
    named_pairs = {parse_pair(fold(target)) for target in targets} if scope == "pair" else set()
    nodes = {
        node.name
        for node in fleet.nodes
        if scope == "fleet" or (scope != "pair" and same_name(node.site if scope == "site" else node.name, targets[0]))
    }
    pairs = (pair for pair in fleet.pairs if pair.nodes in named_pairs or not nodes.isdisjoint(pair.nodes))
    return list(dict.fromkeys(warning for pair in pairs for warning in pair.move_warnings))
