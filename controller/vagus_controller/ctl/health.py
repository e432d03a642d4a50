"""`vagusctl health`, which ignores faults, or requires that a service runs or a timer's job succeeds."""

from __future__ import annotations

from typing import Annotated

import typer
from msgspec import Struct
from rich.console import Console

from vagus_controller.ctl import tables
from vagus_controller.ctl.fault_lines import rule_arguments
from vagus_controller.ctl.grid import TableColumn
from vagus_controller.ctl.output import Json, api_client, show
from vagus_controller.ctl.prose import hint
from vagus_controller.ctl.settings import NodeOption, SiteOption, scope_body
from vagus_protocol.workloads import is_workload

health = typer.Typer()

_Name = Annotated[
    str,
    typer.Argument(
        metavar="NAME",
        help="One fault, such as low-disk-space:/, or a whole subject: a unit, a mount point, a device, check:NAME, "
        "container:NAME, or a word such as cpu, dns or power.",
    ),
]
_Service = Annotated[
    str,
    typer.Argument(
        metavar="SERVICE",
        help="A unit such as k3s.service or backup.timer, container:NAME, or user:USER/NAME.service.",
    ),
]


class HealthRuleRow(Struct):
    scope: str
    target: str
    name: str
    action: str
    in_file: bool
    covers: str = ""


@health.callback(invoke_without_command=True)
def health_list(context: typer.Context, json: Json = False) -> None:
    """Ignore a fault, or require a service.

    Without a command, this lists the rules.
    """
    if context.invoked_subcommand is None:
        show(json, api_client(context).request("GET", "/health-rules"), list[HealthRuleRow], _print_rules)


@health.command()
def ignore(context: typer.Context, name: _Name, site: SiteOption = None, node: NodeOption = None) -> None:
    """Stop reporting one fault, or all of a subject.

    `sudo vagusctl why NODE` shows each fault's name. In the subject, * matches any text.
    """
    _set_rule(context, name, "ignore", site, node)


@health.command()
def require(context: typer.Context, name: _Service, site: SiteOption = None, node: NodeOption = None) -> None:
    """Report a stopped service or a missed job.

    A timer, or a service that a timer starts, must succeed on its schedule. Any other service must be running.
    """
    _set_rule(context, name, "require", site, node)


@health.command()
def reset(context: typer.Context, name: _Name, site: SiteOption = None, node: NodeOption = None) -> None:
    """Remove the rule for a name."""
    _set_rule(context, name, "reset", site, node)


def _set_rule(context: typer.Context, name: str, action: str, site: str | None, node: str | None) -> None:
    body = {**scope_body(site, node), "name": name, "action": action}
    client = api_client(context)
    client.request("PUT", "/health-rules", body)

    def print_result(console: Console, rules: list[HealthRuleRow]) -> None:
        _print_rules(console, rules)
        if action == "ignore":
            scope = ["--node", node] if node else ["--site", site] if site else []
            hint(console, f"To undo this, run `sudo vagusctl health reset {rule_arguments(name, *scope)}`.")

    show(False, client.request("GET", "/health-rules"), list[HealthRuleRow], print_result)


def _describe(rule: HealthRuleRow) -> str:
    if rule.action == "ignore":
        return f"ignored: {rule.covers or 'every fault'}"
    if rule.name.endswith(".timer"):
        return "must succeed on schedule"
    # Only each node knows whether a timer starts the service.
    return "must be running" if is_workload(rule.name) else "must be running, or succeed on its timer"


def _print_rules(console: Console, rules: list[HealthRuleRow]) -> None:
    columns = (
        TableColumn("scope"),
        TableColumn("name", wraps=True),
        TableColumn("rule", wraps=True),
        TableColumn("set in", 1),
    )
    rows = [
        (
            f"{rule.scope} {rule.target}".strip(),
            rule.name,
            _describe(rule),
            "settings file" if rule.in_file else "page or vagusctl",
        )
        for rule in rules
    ]
    tables.table(console, columns, rows, "Nothing is ignored or required. See `vagusctl health --help`.")
