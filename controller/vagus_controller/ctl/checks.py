"""`vagusctl checks`, which lists, adds, changes and removes the checks of services."""

from __future__ import annotations

from typing import Annotated, Any, Final
from urllib.parse import quote

import typer
from rich.console import Console

from vagus_controller.ctl import tables
from vagus_controller.ctl.check_why import describe_mute
from vagus_controller.ctl.client import ApiClient, CtlError, decode
from vagus_controller.ctl.grid import TableColumn
from vagus_controller.ctl.output import Json, api_client, new_console, parse_duration, show
from vagus_controller.ctl.prose import print_wrapped
from vagus_controller.ctl.styles import text
from vagus_controller.models.names import fold
from vagus_controller.models.phrases import uptime_percent
from vagus_controller.models.service_checks import CheckTrialView, ServiceCheckView
from vagus_protocol.messages import CheckFailure

# The controller waits up to 20 s for the node's answer.
_TRIAL_TIMEOUT_S: Final = 30.0
_SERVER_ERROR: Final = 500
# The fields that decide a check's result.
_TRIED: Final = ("target", "node", "accept_self_signed", "status")

Name = Annotated[str, typer.Argument(metavar="NAME", help="The check's name.")]
Node = Annotated[
    str | None, typer.Option("--node", metavar="NODE", help="The only node that runs the check. '' lets vagus choose.")
]
Status = Annotated[
    int | None,
    typer.Option("--status", metavar="CODE", help="The HTTP status to expect, such as 401. 0 means any below 400."),
]
SelfSigned = Annotated[
    bool | None, typer.Option("--self-signed/--no-self-signed", help="Accept a self-signed certificate.")
]
Public = Annotated[
    bool | None, typer.Option("--public/--no-public", help="Show its name and state on the public status page.")
]
Critical = Annotated[bool | None, typer.Option("--critical/--no-critical", help="Make its alert critical.")]
Force = Annotated[bool, typer.Option("--force", help="Save the check without trying it.")]

checks = typer.Typer(rich_markup_mode=None, context_settings={"help_option_names": ["-h", "--help"]})


@checks.callback(invoke_without_command=True)
def checks_show(context: typer.Context, json: Json = False) -> None:
    """Show whether your services are up, and manage their checks.

    Without a command, this lists the checks, with their uptime in the last 24 hours.
    """
    if context.invoked_subcommand is None:
        show(json, api_client(context).request("GET", "/checks"), tuple[ServiceCheckView, ...], _print_checks)


@checks.command("add")
def checks_add(
    context: typer.Context,
    name: Name,
    target: Annotated[str, typer.Argument(metavar="TARGET", help="A URL, or HOST:PORT.")],
    node: Node = None,
    status: Status = None,
    self_signed: SelfSigned = None,
    public: Public = None,
    critical: Critical = None,
    force: Force = False,
) -> None:
    """Try a check, and add it if it passes.

    Without --node, vagus chooses the node that runs the check.
    """
    client, body = api_client(context), _body(name, target, node, status, self_signed, public)
    body |= {} if critical is None else {"critical": critical}
    if not force:
        _try(client, body)
    check = decode(client.request("POST", "/checks", body), ServiceCheckView)
    print_wrapped(new_console(), f"{check.name} added; it runs on {check.node}")


@checks.command("change")
def checks_change(
    context: typer.Context,
    name: Name,
    target: Annotated[str | None, typer.Option("--target", metavar="TARGET", help="A URL, or HOST:PORT.")] = None,
    new_name: Annotated[str | None, typer.Option("--name", metavar="NAME", help="A new name.")] = None,
    node: Node = None,
    status: Status = None,
    self_signed: SelfSigned = None,
    public: Public = None,
    critical: Critical = None,
    force: Force = False,
) -> None:
    """Change a check. Options that you omit keep their values.

    A change that can affect the result is tried first.
    """
    client, body = api_client(context), _body(new_name, target, node, status, self_signed, public)
    body |= {} if critical is None else {"critical": critical}
    if not body:
        raise typer.BadParameter("give at least one option, such as --target or --node")
    if not force and not body.keys().isdisjoint(_TRIED):
        for check in decode(client.request("GET", "/checks"), tuple[ServiceCheckView, ...]):
            if fold(check.name) == fold(name) and not check.in_file:
                _try(client, {field: getattr(check, field) for field in _TRIED} | body)
    check = decode(client.request("PATCH", _path(name), body), ServiceCheckView)
    print_wrapped(new_console(), f"{check.name} changed")


@checks.command("mute")
def checks_mute(
    context: typer.Context,
    name: Name,
    for_: Annotated[str, typer.Option("--for", metavar="DURATION", help="How long, such as 30m, 2h or 1d.")] = "1h",
) -> None:
    """Hold back the notifications about a check for a while.

    The check keeps running. When the mute ends, you are notified if it is still down.
    """
    body = {"mute_s": parse_duration(for_, "--for")}
    check = decode(api_client(context).request("PATCH", _path(name), body), ServiceCheckView)
    print_wrapped(new_console(), f"{check.name} is {describe_mute(check) or 'not muted'}")


@checks.command("unmute")
def checks_unmute(context: typer.Context, name: Name) -> None:
    """End the mute of a check early."""
    checks_mute(context, name, "0s")


@checks.command("remove")
def checks_remove(context: typer.Context, name: Name) -> None:
    """Remove a check and its uptime history."""
    api_client(context).request("DELETE", _path(name))
    print_wrapped(new_console(), f"{name} removed")


def _path(name: str) -> str:
    if not name.strip(". ") or "/" in name:
        raise typer.BadParameter("no check can have this name", param_hint="'NAME'")
    return f"/checks/{quote(name, safe='')}"


def _body(
    name: str | None,
    target: str | None,
    node: str | None,
    status: int | None,
    self_signed: bool | None,
    public: bool | None,
) -> dict[str, Any]:
    values = {"name": name, "target": target, "node": node, "accept_self_signed": self_signed, "public": public}
    body: dict[str, Any] = {field: value for field, value in values.items() if value is not None}
    return body if status is None else body | {"status": status or None}


def _try(client: ApiClient, body: dict[str, Any]) -> None:
    """Run the check once. Raise `CtlError` if the check fails."""
    ask = {field: value for field, value in body.items() if field not in ("public", "critical")}
    client.set_timeout(_TRIAL_TIMEOUT_S)
    trial = decode(client.request("POST", "/check-trials", ask), CheckTrialView)
    if trial.ok:
        print_wrapped(new_console(), f"up: it answered {trial.node} in {tables.duration(trial.response_s)}")
        return
    remedy = "Try another --node"
    if trial.failure == CheckFailure.UNTRUSTED_CERTIFICATE:
        remedy = "Accept the certificate with --self-signed"
    elif trial.failure == CheckFailure.STATUS:
        is_usual = trial.status is not None and trial.status < _SERVER_ERROR
        remedy = f"Expect this answer with --status {trial.status}" if is_usual else "Fix the service"
    raise CtlError(f"not saved: down from {trial.node}: {trial.reason.rstrip('.')}. {remedy}, or save it with --force")


def _uptime(share: float, observed_s: float) -> str:
    # A controller of release 0.9 does not send the observed time.
    return uptime_percent(share) + (f" over {tables.duration(observed_s)}" if observed_s else "")


def _notes(view: ServiceCheckView) -> tuple[str, ...]:
    flags = {"in agent.toml": view.in_file, "public": view.public, "critical": view.critical}
    return (*(flag for flag, is_set in flags.items() if is_set), describe_mute(view), view.reason)


def _print_checks(console: Console, views: tuple[ServiceCheckView, ...]) -> None:
    columns = (
        TableColumn("check"),
        TableColumn("state"),
        TableColumn("response", 1),
        TableColumn("uptime", 2),
        TableColumn("node", 3),
        TableColumn("target", 4),
        TableColumn("note", wraps=True),
    )
    rows = [
        (
            view.name,
            text(view.state, view.severity),
            tables.duration(view.response_s),
            tables.ABSENT if view.uptime is None else _uptime(view.uptime, view.observed_s),
            view.node,
            view.address or tables.ABSENT,
            "; ".join(filter(None, _notes(view))),
        )
        for view in views
    ]
    tables.table(console, columns, rows, "There are no checks. To add one, run `sudo vagusctl checks add NAME URL`.")
