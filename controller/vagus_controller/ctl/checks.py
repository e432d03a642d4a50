"""`vagusctl checks`, which lists, adds, changes and removes the checks of services."""

from __future__ import annotations

from typing import Annotated, Any, Final
from urllib.parse import quote

import typer
from rich.console import Console

from vagus_controller.ctl import tables
from vagus_controller.ctl.check_why import describe_mute, print_push_command
from vagus_controller.ctl.client import ApiClient, CtlError, decode
from vagus_controller.ctl.grid import TableColumn
from vagus_controller.ctl.output import Json, api_client, new_console, parse_duration, show
from vagus_controller.ctl.prose import print_wrapped
from vagus_controller.ctl.styles import text
from vagus_controller.models.names import fold
from vagus_controller.models.phrases import uptime_percent
from vagus_controller.models.service_checks import CheckTrialView, PushView, ServiceCheckView
from vagus_protocol.checks import MAX_TIMEOUT_S, is_same_server
from vagus_protocol.messages import CheckFailure

# The controller waits up to 50 s for the node's answer.
_TRIAL_TIMEOUT_S: Final = 60.0
# The fields that decide a check's result.
_TRIED: Final = ("target", "node", "accept_self_signed", "certificate", "status", "text", "timeout_s", "headers")
_TARGET_HELP: Final = "A URL, which may have user:password@, or HOST:PORT, ping://HOST or dns://SERVER/NAME."
# How to set each option that a trial can suggest.
_OFFERS: Final = {
    "self-signed": "Accept the certificate with --self-signed",
    "certificate": "Then accept its new certificate with --self-signed",
    "status": "If the service sends it, expect it with --status {status}",
    "timeout": f"Allow more time with --timeout {MAX_TIMEOUT_S:g}",
    "text": "Or require a text of the service's own page: --text TEXT",
    "node": "If the device is in another home, choose a node there: --node NODE",
}

Name = Annotated[str, typer.Argument(metavar="NAME", help="The check's name.")]
Node = Annotated[
    str | None, typer.Option("--node", metavar="NODE", help="The only node that runs the check. '' lets vagus choose.")
]
Status = Annotated[
    int | None,
    typer.Option("--status", metavar="CODE", help="The HTTP status to expect, such as 401. 0 means any below 400."),
]
Text = Annotated[
    str | None, typer.Option("--text", metavar="TEXT", help="A text that the page must contain. '' removes it.")
]
Timeout = Annotated[
    float | None, typer.Option("--timeout", metavar="SECONDS", help="How long to wait, from 1 to 30. 0 means 10.")
]
SelfSigned = Annotated[
    bool | None, typer.Option("--self-signed/--no-self-signed", help="Accept and pin a self-signed certificate.")
]
Public = Annotated[
    bool | None, typer.Option("--public/--no-public", help="Show its name and state on the public status page.")
]
Critical = Annotated[bool | None, typer.Option("--critical/--no-critical", help="Make its alert critical.")]
Headers = Annotated[
    list[str] | None,
    typer.Option(
        "--header", metavar="'NAME: VALUE'", help="A secret header to send. Repeat it for more. '' removes the login."
    ),
]
Every = Annotated[
    str | None, typer.Option("--every", metavar="DURATION", help="Expect a push at least this often, such as 1h or 1d.")
]
Cron = Annotated[
    str | None, typer.Option("--cron", metavar="SCHEDULE", help="Expect a push on this schedule, such as '30 3 * * *'.")
]
Zone = Annotated[
    str | None, typer.Option("--timezone", metavar="ZONE", help="The time zone of --cron, such as Europe/Berlin.")
]
Grace = Annotated[
    str | None,
    typer.Option(
        "--grace", metavar="DURATION", help="How late a push may be. The default is 1h, or a shorter --every."
    ),
]
Force = Annotated[bool, typer.Option("--force", help="Save the check without trying it.")]

checks = typer.Typer()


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
    target: Annotated[str | None, typer.Argument(metavar="[TARGET]", help=_TARGET_HELP)] = None,
    node: Node = None,
    status: Status = None,
    expected_text: Text = None,
    timeout: Timeout = None,
    self_signed: SelfSigned = None,
    public: Public = None,
    critical: Critical = None,
    headers: Headers = None,
    every: Every = None,
    cron: Cron = None,
    timezone: Zone = None,
    grace: Grace = None,
    force: Force = False,
) -> None:
    """Try a check, and add it if it passes.

    Without --node, vagus chooses the node that runs the check. For a job that reports its runs, give --every or --cron
    instead of a TARGET.
    """
    if not (schedule := _schedule(every, cron, timezone, grace)) and target is None:
        raise typer.BadParameter("give a TARGET, or --every or --cron for a job that pushes")
    client = api_client(context)
    body = _body(
        name=name,
        target=target,
        node=node,
        status=status,
        text=expected_text,
        timeout_s=timeout,
        accept_self_signed=self_signed,
        public=public,
        critical=critical,
        headers=headers and list(filter(None, headers)),
        **schedule,
    )
    if not (force or schedule):
        body |= _try(client, body)
    check = decode(client.request("POST", "/checks", body), ServiceCheckView)
    if check.push:
        _print_command(f"{check.name} added; it expects {check.address}", check.push)
    else:
        print_wrapped(new_console(), f"{check.name} added; it runs on {check.node}")


@checks.command("change")
def checks_change(
    context: typer.Context,
    name: Name,
    target: Annotated[str | None, typer.Option("--target", metavar="TARGET", help=_TARGET_HELP)] = None,
    new_name: Annotated[str | None, typer.Option("--name", metavar="NAME", help="A new name.")] = None,
    node: Node = None,
    status: Status = None,
    expected_text: Text = None,
    timeout: Timeout = None,
    self_signed: SelfSigned = None,
    public: Public = None,
    critical: Critical = None,
    headers: Headers = None,
    every: Every = None,
    cron: Cron = None,
    timezone: Zone = None,
    grace: Grace = None,
    new_token: Annotated[bool, typer.Option("--new-token", help="Replace the URL of a push check.")] = False,
    force: Force = False,
) -> None:
    """Change a check. Options that you omit keep their values.

    A change that can affect the result is tried first.
    """
    client = api_client(context)
    body = _body(
        name=new_name,
        target=target,
        node=node,
        status=status,
        text=expected_text,
        timeout_s=timeout,
        accept_self_signed=self_signed,
        public=public,
        critical=critical,
        headers=headers and list(filter(None, headers)),
        new_token=new_token or None,
        **_schedule(every, cron, timezone, grace),
    )
    if self_signed:
        body["certificate"] = ""
    if not body:
        raise typer.BadParameter("give at least one option, such as --target or --node")
    if not force and not body.keys().isdisjoint(_TRIED):
        for check in decode(client.request("GET", "/checks"), tuple[ServiceCheckView, ...]):
            if fold(check.name) == fold(name) and not (check.in_file or check.push):
                if check.declared_by and body.keys() != {"accept_self_signed", "certificate"}:
                    # The controller will refuse the change, and say where to make it.
                    break
                present = {field: value for field in _TRIED if (value := getattr(check, field, None))}
                present |= {"login_of": check.id} if check.logs_in else {}
                if not is_same_server(check.target, body.get("target", check.target)):
                    present.pop("certificate", None)
                body |= _try(client, present | body)
    check = decode(client.request("PATCH", _path(name), body), ServiceCheckView)
    if new_token and check.push:
        _print_command(f"{check.name} has a new URL, and the old one has stopped working", check.push)
    else:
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


def _schedule(every: str | None, cron: str | None, timezone: str | None, grace: str | None) -> dict[str, Any]:
    fields = {
        "interval_s": None if every is None else parse_duration(every, "--every"),
        "schedule": cron,
        "timezone": timezone,
        "grace_s": None if grace is None else parse_duration(grace, "--grace"),
    }
    return {field: value for field, value in fields.items() if value is not None}


def _print_command(outcome: str, push: PushView) -> None:
    print_wrapped(new_console(), f"{outcome}.")
    print_push_command(new_console(), push)


def _path(name: str) -> str:
    if not name.strip(". ") or "/" in name:
        raise typer.BadParameter("no check can have this name", param_hint="'NAME'")
    return f"/checks/{quote(name, safe='')}"


def _body(*, status: int | None, timeout_s: float | None, **values: object) -> dict[str, Any]:
    """Leave out the options that were not given. A 0 stands for the default."""
    numbers = {"status": status, "timeout_s": timeout_s}
    body = {field: value for field, value in values.items() if value is not None}
    return body | {field: value or None for field, value in numbers.items() if value is not None}


def _try(client: ApiClient, body: dict[str, Any]) -> dict[str, str]:
    """Run the check once, and return the certificate to pin, if any. Raise `CtlError` if the check fails."""
    ask = {field: value for field, value in body.items() if field in ("name", "login_of", *_TRIED)}
    client.set_timeout(_TRIAL_TIMEOUT_S)
    trial = decode(client.request("POST", "/check-trials", ask), CheckTrialView)
    advice = [f"{each}." for each in (trial.advice, _OFFERS.get(trial.offer, "").format(status=trial.status)) if each]
    if trial.failure == CheckFailure.STATUS and body.get("status") and not trial.offer:
        advice.append("To accept any status below 400, add --status 0.")
    if not trial.ok:
        is_down = trial.failure != CheckFailure.NOT_ALLOWED
        state = f"down from {trial.node}" if is_down else f"{trial.node} cannot run it"
        outcome = f"not saved: {state}: {trial.reason.rstrip('.')}."
        raise CtlError(" ".join((outcome, *advice, "To save it anyway, add --force")))
    print_wrapped(new_console(), f"up: it answered {trial.node} in {tables.duration(trial.response_s)}")
    if advice:
        print_wrapped(new_console(), " ".join(("warning:", *advice)))
    return {"certificate": trial.certificate} if trial.certificate else {}


def _uptime(view: ServiceCheckView) -> str:
    if view.uptime is None:
        return tables.ABSENT
    return f"{uptime_percent(view.uptime)} over {tables.duration(view.observed_s)}"


def _notes(view: ServiceCheckView) -> tuple[str, ...]:
    flags = {
        "in agent.toml": view.in_file,
        "in controller.toml": view.declared_by,
        "logs in": view.logs_in,
        "public": view.public,
        "critical": view.critical,
    }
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
            _uptime(view),
            view.node or tables.ABSENT,
            view.address or tables.ABSENT,
            "; ".join(filter(None, _notes(view))),
        )
        for view in views
    ]
    tables.table(console, columns, rows, "There are no checks. To add one, run `sudo vagusctl checks add NAME URL`.")
