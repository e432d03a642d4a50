"""`vagusctl windows` and `vagusctl settings`: what operators set up without the settings file."""

from __future__ import annotations

from contextlib import suppress
from typing import Annotated, Any, Final

import typer
from msgspec import Struct
from rich.console import Console

from vagus_controller.ctl import tables
from vagus_controller.ctl.client import Client, CtlError, decode
from vagus_controller.ctl.grid import Column
from vagus_controller.ctl.output import Json, number_of, seconds_of, show
from vagus_controller.views import WindowView

_OPTIONS: Final = {"help_option_names": ["-h", "--help"]}


class Version(Struct):
    """Of the API's answer, what is shown."""

    number: int
    at: float
    who: str
    what: str


class Toml(Struct):
    toml: str


class Threshold(Struct):
    scope: str
    target: str
    load_per_core: float | None
    disk_used: float | None
    temperature_c: float | None
    link_loss: float | None
    link_rtt_s: float | None
    in_file: bool


windows = typer.Typer(
    help="Maintenance windows, without automatic moves.", rich_markup_mode=None, context_settings=_OPTIONS
)
thresholds = typer.Typer(
    help="From when on nodes and links need attention.", rich_markup_mode=None, context_settings=_OPTIONS
)
settings = typer.Typer(
    help="Settings made without the settings file.",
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
    list[str] | None, typer.Option("--quiet", help="Quiet hours in UTC: '* 22:00-06:00'; may be repeated, '' for none.")
]
Repeat = Annotated[
    str | None, typer.Option("--repeat", metavar="DURATION", help="Repeat what stays open: 4h; 0s for never.")
]
Recovery = Annotated[
    bool | None, typer.Option("--recovery/--no-recovery", help="Also notify when an incident is over.")
]


def channel_body(
    severities: list[str] | None,
    kinds: list[str] | None,
    sites: list[str] | None,
    quiet: list[str] | None,
    repeat: str | None,
    recovery: bool | None,
) -> dict[str, Any]:
    """What was given."""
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
    # Older controllers lack the route.
    with suppress(CtlError):
        for warning in decode(_client(context).ask("GET", "/settings/warnings"), list[str]):
            typer.echo(f"warning: {tables.text(warning).plain}", err=True)


@windows.callback(invoke_without_command=True)
def windows_list(context: typer.Context, json: Json = False) -> None:
    """Maintenance windows, without automatic moves.

    Alone, it lists them. Those of the settings file are changed there.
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
            metavar="TIMES", help="In UTC: 'sun 02:00-04:00', 'mon-fri 22:00-06:00', '2026-12-24 22:00-02:00'."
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
    window_id: Annotated[int, typer.Argument(metavar="ID", min=1, help="The window, as `windows` shows it.")],
) -> None:
    """Remove a window."""
    _client(context).ask("DELETE", f"/windows/{window_id}")
    typer.echo(f"window {window_id} removed")


@thresholds.callback(invoke_without_command=True)
def thresholds_list(context: typer.Context, json: Json = False) -> None:
    """From when on nodes and links need attention.

    Alone, it lists the thresholds. Those of the settings file are changed there.
    """
    if context.invoked_subcommand is None:
        show(json, _client(context).ask("GET", "/thresholds"), list[Threshold], _thresholds)
        warn_unmatched(context)


@thresholds.command("set")
def thresholds_set(
    context: typer.Context,
    site: Site = None,
    node: Node = None,
    load: Annotated[
        str | None, typer.Option("--load", metavar="TASKS", help="Tasks per core above the usual load.")
    ] = None,
    disk: Annotated[str | None, typer.Option("--disk", metavar="PERCENT", help="Of a file system in use.")] = None,
    temperature: Annotated[str | None, typer.Option("--temperature", metavar="CELSIUS", help="Of the CPU.")] = None,
    loss: Annotated[str | None, typer.Option("--loss", metavar="PERCENT", help="Of packets, on any link.")] = None,
    round_trip: Annotated[str | None, typer.Option("--round-trip", metavar="MS", help="On any link.")] = None,
) -> None:
    """Set thresholds of the fleet, a site or a node.

    They replace the earlier ones there; without any, these are removed. A node's own count before its site's, and
    those before the fleet's.
    """
    body = {
        **_scope(site, node),
        "load_per_core": number_of(load, "--load", {"": 1}),
        "disk_used": number_of(disk, "--disk", {"": 100, "%": 100}),
        "temperature_c": number_of(temperature, "--temperature", {"": 1, "°c": 1, "c": 1, "°": 1}),
        "link_loss": number_of(loss, "--loss", {"": 100, "%": 100}),
        "link_rtt_s": number_of(round_trip, "--round-trip", {"": 1000, "ms": 1000, "s": 1}),
    }
    client = _client(context)
    client.ask("PUT", "/thresholds", body)
    show(False, client.ask("GET", "/thresholds"), list[Threshold], _thresholds)


@settings.command("versions")
def settings_versions(context: typer.Context, json: Json = False) -> None:
    """Changes, newest first, with author and time."""
    show(json, _client(context).ask("GET", "/settings/versions"), list[Version], _versions)


@settings.command("export")
def settings_export(context: typer.Context) -> None:
    """Print them as TOML, to append to the settings file."""
    typer.echo(decode(_client(context).ask("GET", "/settings/toml"), Toml).toml, nl=False)


@settings.command("restore")
def settings_restore(
    context: typer.Context,
    version: Annotated[
        int,
        typer.Argument(metavar="VERSION", min=0, help="As `settings versions` shows it; 0: the settings file alone."),
    ],
    json: Json = False,
) -> None:
    """Restore an earlier version.

    This makes a new version, so it can be undone as well.
    """
    data = _client(context).ask("POST", "/settings/restore", {"version": version})
    show(json, data, list[Version], _versions)


def _scope(site: str | None, node: str | None) -> dict[str, str]:
    if site is not None and node is not None:
        raise CtlError("name one of --site SITE and --node NODE, or neither for the whole fleet", 2)
    scope = "site" if site is not None else "node" if node is not None else "fleet"
    return {"scope": scope, "target": site or node or ""}


def _thresholds(console: Console, found: list[Threshold]) -> None:
    columns = (
        *(Column("of"), Column("load"), Column("disk"), Column("temperature"), Column("loss"), Column("round trip")),
        Column("set in", 1),
    )
    rows = [
        (
            f"{each.scope} {each.target}".strip(),
            "" if each.load_per_core is None else f"{each.load_per_core:g}",
            "" if each.disk_used is None else f"{100 * each.disk_used:g} %",
            "" if each.temperature_c is None else f"{each.temperature_c:g} °C",
            "" if each.link_loss is None else f"{100 * each.link_loss:g} %",
            "" if each.link_rtt_s is None else f"{1000 * each.link_rtt_s:g} ms",
            "settings file" if each.in_file else "page or vagusctl",
        )
        for each in found
    ]
    tables.table(console, columns, rows, "no thresholds; `vagusctl thresholds set` sets some")


def _versions(console: Console, found: list[Version]) -> None:
    columns = (Column("version"), Column("time (UTC)", 2), Column("by", 1), Column("change", wraps=True))
    rows = [(str(each.number), tables.moment(each.at), each.who, each.what) for each in found]
    tables.table(console, columns, rows, "nothing was set here or on the page yet")
