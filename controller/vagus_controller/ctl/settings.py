"""`vagusctl windows`, `thresholds` and `settings`, which change settings without editing the settings file."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import suppress
from typing import Annotated, Any

import typer
from msgspec import Struct
from rich.console import Console

from vagus_controller.config import with_limits
from vagus_controller.ctl import tables
from vagus_controller.ctl.client import CtlError, decode
from vagus_controller.ctl.grid import TableColumn
from vagus_controller.ctl.output import Json, api_client, new_console, parse_duration, parse_number, show
from vagus_controller.ctl.prose import print_wrapped
from vagus_controller.ctl.status import print_silences
from vagus_controller.models.names import same_name
from vagus_controller.models.silences import SilenceView
from vagus_controller.models.views import WindowView
from vagus_protocol.metrics import LIMITS, Limit


class VersionRow(Struct):
    """One version of the settings in the API's response. Only the fields that vagusctl displays are listed."""

    number: int
    at: float
    who: str
    what: str
    summary: str


class TomlExport(Struct):
    toml: str


class _ScopedRow(Struct, frozen=True, kw_only=True):
    scope: str
    target: str


class ThresholdRow(with_limits(_ScopedRow), frozen=True, kw_only=True):  # type: ignore[misc, call-arg]
    in_file: bool


windows = typer.Typer()
thresholds = typer.Typer()
settings = typer.Typer(help="List, undo or export changes to the settings.", no_args_is_help=True)

SiteOption = Annotated[str | None, typer.Option("--site", help="Apply to this site only.")]
NodeOption = Annotated[str | None, typer.Option("--node", help="Apply to this node only.")]


Severities = Annotated[
    list[str] | None,
    typer.Option("--severity", help="Only incidents of this severity: critical, warning or unknown. Repeatable."),
]
Kinds = Annotated[
    list[str] | None, typer.Option("--kind", help="Only incidents of this kind, such as quorum. Repeatable.")
]
Sites = Annotated[list[str] | None, typer.Option("--site", help="Only incidents at this site. Repeatable.")]
Quiet = Annotated[
    list[str] | None,
    typer.Option(
        "--quiet",
        metavar="HOURS",
        help="Quiet hours, such as '* 22:00-06:00 Asia/Tokyo'. The default zone is UTC. Repeatable. Use '' for none.",
    ),
]
Repeat = Annotated[
    str | None,
    typer.Option(
        "--repeat", metavar="DURATION", help="Time between reminders, such as 4h. Use 0s for none. The default is auto."
    ),
]
Wait = Annotated[
    str | None,
    typer.Option("--wait", metavar="DURATION", help="Ignore outages that end within this time. The default is auto."),
]
Recovery = Annotated[
    bool | None, typer.Option("--recovery/--no-recovery", help="Also notify when an incident is resolved.")
]


def channel_body(
    severities: list[str] | None,
    kinds: list[str] | None,
    sites: list[str] | None,
    quiet: list[str] | None,
    repeat: str | None,
    recovery: bool | None,
    wait: str | None,
) -> dict[str, Any]:
    """Build the request body for a notification channel from the options that were given."""
    lists = {"severities": severities, "kinds": kinds, "sites": sites, "quiet": quiet}
    body: dict[str, Any] = {key: [value for value in values if value] for key, values in lists.items() if values}
    if repeat is not None:
        body["repeat_s"] = None if repeat == "auto" else parse_duration(repeat, "--repeat")
    if wait is not None:
        body["wait_s"] = None if wait == "auto" else parse_duration(wait, "--wait")
    if recovery is not None:
        body["recovery"] = recovery
    return body


def warn_unmatched(context: typer.Context) -> None:
    # Print the controller's warnings about its settings. Ignore errors, because the change itself has succeeded.
    with suppress(CtlError):
        for warning in decode(api_client(context).request("GET", "/settings/warnings"), list[str]):
            print_wrapped(new_console(stderr=True), f"warning: {warning}")


@windows.callback(invoke_without_command=True)
def windows_list(context: typer.Context, json: Json = False) -> None:
    """Manage maintenance windows, which hold back notifications and automatic moves.

    Without a command, this lists them. To change one that is in the settings file, edit that file.
    """
    if context.invoked_subcommand is None:
        show(json, api_client(context).request("GET", "/windows"), tuple[WindowView, ...], tables.print_windows)
        warn_unmatched(context)


@windows.command("add")
def windows_add(
    context: typer.Context,
    at: Annotated[
        str,
        typer.Argument(
            metavar="TIMES",
            help="A date or weekdays, hours, and optionally a time zone (the default is UTC), such as "
            "'mon-fri 22:00-06:00 Europe/Berlin'.",
        ),
    ],
    reason: Annotated[str, typer.Option("--reason", metavar="TEXT", help="Shown while the window is open.")],
    site: SiteOption = None,
    node: NodeOption = None,
    check: Annotated[
        list[str] | None, typer.Option("--check", metavar="NAME", help="Apply to this check only. Repeatable.")
    ] = None,
    json: Json = False,
) -> None:
    """Add a window, for the fleet, a site, a node or a check.

    A window holds back notifications. Unless it is for a check, it also stops automatic failover.
    """
    if check and (site, node) != (None, None):
        raise CtlError("specify only one of --site, --node and --check", 2)
    for scope in [{"scope": "check", "target": name} for name in check or ()] or [scope_body(site, node)]:
        data = api_client(context).request("POST", "/windows", {"at": at, "reason": reason, **scope})
        show(json, data, WindowView, lambda console, window: tables.print_windows(console, [window]))


def silences(context: typer.Context, json: Json = False) -> None:
    """List all that holds back notifications now.

    These are mutes, open maintenance windows, acknowledged incidents, quiet hours and ignored faults.
    """
    show(json, api_client(context).request("GET", "/silences"), list[SilenceView], print_silences)


@windows.command("remove")
def windows_remove(
    context: typer.Context,
    window_id: Annotated[int, typer.Argument(metavar="ID", min=1, help="Window id, from `windows`.")],
) -> None:
    """Remove a window."""
    api_client(context).request("DELETE", f"/windows/{window_id}")
    typer.echo(f"window {window_id} removed")


@thresholds.callback(invoke_without_command=True)
def thresholds_list(context: typer.Context, json: Json = False) -> None:
    """Manage the warning thresholds for nodes and links.

    Without a command, this lists them. To change one that is in the settings file, edit that file.
    """
    if context.invoked_subcommand is None:
        show(json, api_client(context).request("GET", "/thresholds"), list[ThresholdRow], _print_thresholds)
        warn_unmatched(context)


def _option_per_limit(command: Callable[..., None]) -> Callable[..., None]:
    """Give the command one option for each threshold in `LIMITS`.

    Typer builds a command's options from its signature. This decorator therefore replaces the `**typed` parameter in
    the signature with one parameter per threshold.
    """
    *parameters, _ = inspect.signature(command, eval_str=True).parameters.values()
    for limit in LIMITS:
        default = f" Default: {limit.default * limit.factor:g}." if limit.default else ""
        option = typer.Option(_flag(limit), metavar=limit.symbol or "TASKS", help=f"{limit.title}.{default}")
        kind = Annotated[str | None, option]
        parameters.append(inspect.Parameter(limit.key, inspect.Parameter.KEYWORD_ONLY, default=None, annotation=kind))
    command.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
    return command


def _flag(limit: Limit) -> str:
    return "--" + limit.name.replace(" ", "-")


@thresholds.command("set")
@_option_per_limit
def thresholds_set(
    context: typer.Context, site: SiteOption = None, node: NodeOption = None, **typed: str | None
) -> None:
    """Replace all thresholds of the fleet, a site or a node.

    The thresholds that you omit are removed. To keep them, use `sudo vagusctl thresholds change`.
    """
    scope, client = scope_body(site, node), api_client(context)
    values = {limit.key: _parse_limit(limit, typed[limit.key]) for limit in LIMITS}
    before = decode(client.request("GET", "/thresholds"), list[ThresholdRow])
    client.request("PUT", "/thresholds", {**scope, **values})
    show(False, client.request("GET", "/thresholds"), list[ThresholdRow], _print_thresholds)
    removed = [
        f"{limit.name} {_format_limit(limit, getattr(row, limit.key))}"
        for row in before
        if row.scope == scope["scope"] and same_name(row.target, scope["target"])
        for limit in LIMITS
        if values[limit.key] is None and getattr(row, limit.key) is not None
    ]
    if removed:
        advice = "To change one value and keep the others, use `sudo vagusctl thresholds change`."
        print_wrapped(new_console(stderr=True), f"Removed: {', '.join(removed)}. {advice}")


@thresholds.command("change")
@_option_per_limit
def thresholds_change(
    context: typer.Context, site: SiteOption = None, node: NodeOption = None, **typed: str | None
) -> None:
    """Change some thresholds, and keep the others.

    The value `default` removes a threshold. A node's thresholds override its site's, which override the fleet's.
    """
    limits = {
        limit.key: None if text.strip().lower() == "default" else _parse_limit(limit, text)
        for limit in LIMITS
        if (text := typed[limit.key]) is not None
    }
    if not limits:
        raise CtlError("specify a threshold to change, such as --disk 90 or --disk default", 2)
    client = api_client(context)
    client.request("PATCH", "/thresholds", {**scope_body(site, node), "limits": limits})
    show(False, client.request("GET", "/thresholds"), list[ThresholdRow], _print_thresholds)


def _parse_limit(limit: Limit, text: str | None) -> float | None:
    units = {"": 1, limit.symbol.lower(): 1, **limit.units}
    value = parse_number(text, _flag(limit), {unit: limit.factor / divisor for unit, divisor in units.items()})
    if value is not None and not limit.lowest <= value <= limit.highest:
        lowest, highest = _format_limit(limit, limit.lowest), _format_limit(limit, limit.highest)
        raise CtlError(f"{_flag(limit)}: must be from {lowest} to {highest}, not {_format_limit(limit, value)}")
    return value


def _format_limit(limit: Limit, value: float | None) -> str:
    return "" if value is None else f"{value * limit.factor:g} {limit.symbol}".strip()


@settings.command("versions")
def settings_versions(context: typer.Context, json: Json = False) -> None:
    """List changes, newest first, with author and time."""
    show(json, api_client(context).request("GET", "/settings/versions"), list[VersionRow], _print_versions)


@settings.command("export")
def settings_export(context: typer.Context) -> None:
    """Print your changes to the settings as TOML, for controller.toml."""
    typer.echo(decode(api_client(context).request("GET", "/settings/toml"), TomlExport).toml, nl=False)


@settings.command("restore")
def settings_restore(
    context: typer.Context,
    version: Annotated[
        int,
        typer.Argument(metavar="VERSION", min=0, help="A number from `settings versions`. 0 undoes all changes."),
    ],
    json: Json = False,
) -> None:
    """Restore an earlier version.

    This creates a new version, so you can undo it.
    """
    data = api_client(context).request("POST", "/settings/restore", {"version": version})
    show(json, data, list[VersionRow], _print_versions)


def scope_body(site: str | None, node: str | None) -> dict[str, str]:
    if site is not None and node is not None:
        raise CtlError("specify either --site SITE or --node NODE; omit both for the whole fleet", 2)
    scope = "site" if site is not None else "node" if node is not None else "fleet"
    return {"scope": scope, "target": site or node or ""}


def _print_thresholds(console: Console, entries: list[ThresholdRow]) -> None:
    used = [limit for limit in LIMITS if any(getattr(threshold, limit.key) is not None for threshold in entries)]
    columns = (TableColumn("scope"), *(TableColumn(limit.name) for limit in used), TableColumn("set in", 1))
    rows = [
        (
            f"{threshold.scope} {threshold.target}".strip(),
            *(_format_limit(limit, getattr(threshold, limit.key)) for limit in used),
            "settings file" if threshold.in_file else "page or vagusctl",
        )
        for threshold in entries
    ]
    tables.table(
        console,
        columns,
        rows,
        "There are no thresholds besides the defaults. To set one, see `vagusctl thresholds change --help`.",
    )


def _print_versions(console: Console, versions: list[VersionRow]) -> None:
    columns = (
        TableColumn("version"),
        TableColumn("time (UTC)", 2),
        TableColumn("by", 1),
        TableColumn("change", wraps=True),
    )
    rows = [
        (str(version.number), tables.format_time(version.at), version.who, version.summary or version.what)
        for version in versions
    ]
    tables.table(console, columns, rows, "No settings have been changed on the web page or with vagusctl.")
