"""`vagusctl windows`, `thresholds` and `settings`, which change settings without editing the settings file."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import suppress
from typing import Annotated, Any, Final

import typer
from msgspec import Struct
from rich.console import Console

from vagus_controller.config import with_limits
from vagus_controller.ctl import tables
from vagus_controller.ctl.client import Client, CtlError, decode
from vagus_controller.ctl.grid import Column
from vagus_controller.ctl.output import Json, number_of, seconds_of, show
from vagus_controller.models.views import WindowView
from vagus_protocol.metrics import LIMITS, Limit

_OPTIONS: Final = {"help_option_names": ["-h", "--help"]}


class Version(Struct):
    """The fields of a settings version in the API's response that vagusctl displays."""

    number: int
    at: float
    who: str
    what: str


class Toml(Struct):
    toml: str


class _Scoped(Struct, frozen=True, kw_only=True):
    scope: str
    target: str


class Threshold(with_limits(_Scoped), frozen=True, kw_only=True):  # type: ignore[misc, call-arg]
    in_file: bool


windows = typer.Typer(
    help="Maintenance windows, during which automatic moves are blocked.",
    rich_markup_mode=None,
    context_settings=_OPTIONS,
)
thresholds = typer.Typer(
    help="Warning thresholds for nodes and links.", rich_markup_mode=None, context_settings=_OPTIONS
)
settings = typer.Typer(
    help="Settings changed on the page or with vagusctl.",
    no_args_is_help=True,
    rich_markup_mode=None,
    context_settings=_OPTIONS,
)

Site = Annotated[str | None, typer.Option("--site", help="One site.")]
Node = Annotated[str | None, typer.Option("--node", help="One node.")]


Severities = Annotated[
    list[str] | None, typer.Option("--severity", help="critical, warning or unknown; may be repeated.")
]
Kinds = Annotated[
    list[str] | None, typer.Option("--kind", help="Only incidents of this kind, such as quorum; may be repeated.")
]
Sites = Annotated[list[str] | None, typer.Option("--site", help="Only incidents at this site; may be repeated.")]
Quiet = Annotated[
    list[str] | None,
    typer.Option(
        "--quiet", help="Quiet hours: '* 22:00-06:00 Asia/Tokyo' (UTC without a zone). Repeatable; '' for none."
    ),
]
Repeat = Annotated[
    str | None,
    typer.Option("--repeat", metavar="DURATION", help="Reminder interval for open incidents, such as 4h; 0s for none."),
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
) -> dict[str, Any]:
    """Build the request body for a notification channel from the options that were given."""
    lists = {"severities": severities, "kinds": kinds, "sites": sites, "quiet": quiet}
    body: dict[str, Any] = {key: [each for each in found if each] for key, found in lists.items() if found}
    if repeat is not None:
        body["repeat_s"] = seconds_of(repeat, "--repeat")
    if recovery is not None:
        body["recovery"] = recovery
    return body


def _client(context: typer.Context) -> Client:
    client: Client = context.find_root().obj.client()
    return client


def warn_unmatched(context: typer.Context) -> None:
    # Ignore errors, because older controllers lack this API route.
    with suppress(CtlError):
        for warning in decode(_client(context).ask("GET", "/settings/warnings"), list[str]):
            typer.echo(f"warning: {tables.text(warning).plain}", err=True)


@windows.callback(invoke_without_command=True)
def windows_list(context: typer.Context, json: Json = False) -> None:
    """Maintenance windows, which block automatic moves.

    Without a subcommand, lists them. To change one that is in the settings file, edit that file.
    """
    if context.invoked_subcommand is None:
        show(json, _client(context).ask("GET", "/windows"), tuple[WindowView, ...], tables.windows)
        warn_unmatched(context)


@windows.command("add")
def windows_add(
    context: typer.Context,
    at: Annotated[
        str,
        typer.Argument(
            metavar="TIMES",
            help="'2026-12-24 22:00-02:00' (UTC), or weekly and in a zone: 'mon-fri 22:00-06:00 Europe/Berlin'.",
        ),
    ],
    reason: Annotated[str, typer.Option("--reason", help="Shown while the window is open.")],
    site: Site = None,
    node: Node = None,
    json: Json = False,
) -> None:
    """Add a window, for the fleet, a site or a node."""
    data = _client(context).ask("POST", "/windows", {"at": at, "reason": reason, **_scope(site, node)})
    show(json, data, WindowView, lambda console, made: tables.windows(console, [made]))


@windows.command("remove")
def windows_remove(
    context: typer.Context,
    window_id: Annotated[int, typer.Argument(metavar="ID", min=1, help="Window id, from `windows`.")],
) -> None:
    """Remove a window."""
    _client(context).ask("DELETE", f"/windows/{window_id}")
    typer.echo(f"window {window_id} removed")


@thresholds.callback(invoke_without_command=True)
def thresholds_list(context: typer.Context, json: Json = False) -> None:
    """Warning thresholds for nodes and links.

    Without a subcommand, lists them. To change one that is in the settings file, edit that file.
    """
    if context.invoked_subcommand is None:
        show(json, _client(context).ask("GET", "/thresholds"), list[Threshold], _thresholds)
        warn_unmatched(context)


def _option_per_limit(command: Callable[..., None]) -> Callable[..., None]:
    """Replace the command's `**typed` parameter with one option per threshold, since Typer reads the signature."""
    *parameters, _ = inspect.signature(command, eval_str=True).parameters.values()
    for each in LIMITS:
        default = f" Default: {each.default * each.factor:g}." if each.default else ""
        option = typer.Option(_flag(each), metavar=each.symbol or "TASKS", help=f"{each.title}.{default}")
        kind = Annotated[str | None, option]
        parameters.append(inspect.Parameter(each.key, inspect.Parameter.KEYWORD_ONLY, default=None, annotation=kind))
    command.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
    return command


def _flag(limit: Limit) -> str:
    return "--" + limit.name.replace(" ", "-")


@thresholds.command("set")
@_option_per_limit
def thresholds_set(context: typer.Context, site: Site = None, node: Node = None, **typed: str | None) -> None:
    """Set thresholds for the fleet, a site or a node.

    Replaces all thresholds of that scope; with no values, removes them. Node thresholds override site thresholds,
    which override the fleet's.
    """
    body: dict[str, Any] = _scope(site, node)
    for each in LIMITS:
        units = {"": 1, each.symbol.lower(): 1, **each.units}
        body[each.key] = number_of(typed[each.key], _flag(each), {unit: each.factor / by for unit, by in units.items()})
    client = _client(context)
    client.ask("PUT", "/thresholds", body)
    show(False, client.ask("GET", "/thresholds"), list[Threshold], _thresholds)


@settings.command("versions")
def settings_versions(context: typer.Context, json: Json = False) -> None:
    """List changes, newest first, with author and time."""
    show(json, _client(context).ask("GET", "/settings/versions"), list[Version], _versions)


@settings.command("export")
def settings_export(context: typer.Context) -> None:
    """Print these settings as TOML, to append to the settings file."""
    typer.echo(decode(_client(context).ask("GET", "/settings/toml"), Toml).toml, nl=False)


@settings.command("restore")
def settings_restore(
    context: typer.Context,
    version: Annotated[
        int,
        typer.Argument(
            metavar="VERSION", min=0, help="Version number, from `settings versions`; 0 keeps only the settings file."
        ),
    ],
    json: Json = False,
) -> None:
    """Restore an earlier version.

    This creates a new version, so you can undo it.
    """
    data = _client(context).ask("POST", "/settings/restore", {"version": version})
    show(json, data, list[Version], _versions)


def _scope(site: str | None, node: str | None) -> dict[str, str]:
    if site is not None and node is not None:
        raise CtlError("specify either --site SITE or --node NODE; omit both for the whole fleet", 2)
    scope = "site" if site is not None else "node" if node is not None else "fleet"
    return {"scope": scope, "target": site or node or ""}


def _thresholds(console: Console, found: list[Threshold]) -> None:
    used = [limit for limit in LIMITS if any(getattr(each, limit.key) is not None for each in found)]
    columns = (Column("scope"), *(Column(limit.name) for limit in used), Column("set in", 1))

    def cell(limit: Limit, value: float | None) -> str:
        return "" if value is None else f"{value * limit.factor:g} {limit.symbol}".strip()

    rows = [
        (
            f"{each.scope} {each.target}".strip(),
            *(cell(limit, getattr(each, limit.key)) for limit in used),
            "settings file" if each.in_file else "page or vagusctl",
        )
        for each in found
    ]
    tables.table(console, columns, rows, "no thresholds; add one with `vagusctl thresholds set`")


def _versions(console: Console, found: list[Version]) -> None:
    columns = (Column("version"), Column("time (UTC)", 2), Column("by", 1), Column("change", wraps=True))
    rows = [(str(each.number), tables.moment(each.at), each.who, each.what) for each in found]
    tables.table(console, columns, rows, "no settings have been changed on the page or with vagusctl")
