"""The commands of vagusctl. A new command also needs a place in `help_text.COMMAND_GROUPS`."""

from __future__ import annotations

import contextlib
import os
import sys
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Annotated, Any, Final, NoReturn
from urllib.parse import quote

import typer
from rich.console import Console

from vagus_controller.ctl import (
    complete,
    help_pages,
    incident_tables,
    move_warnings,
    moves,
    reboot,
    restarts,
    survival_tables,
    tables,
)
from vagus_controller.ctl import watch as watching
from vagus_controller.ctl.accounts import read_secret, tokens, users
from vagus_controller.ctl.check_why import fetch_check, history_subject, is_node, print_check
from vagus_controller.ctl.checks import checks
from vagus_controller.ctl.client import EXIT_FAILED, EXIT_FORBIDDEN, ApiClient, CtlError, decode
from vagus_controller.ctl.health import health
from vagus_controller.ctl.heartbeat import heartbeat
from vagus_controller.ctl.invocation import DEFAULT_TOKEN_FILE, DEFAULT_URL, adapt_hints, invoked_with
from vagus_controller.ctl.nodes import nodes
from vagus_controller.ctl.output import Json, Verbose, api_client, new_console, parse_duration, show
from vagus_controller.ctl.pairs import print_pairs
from vagus_controller.ctl.period import At, Since, Until, parse_moment, parse_period
from vagus_controller.ctl.prose import hint, print_wrapped
from vagus_controller.ctl.quorum import print_quorum
from vagus_controller.ctl.settings import (
    Kinds,
    Quiet,
    Recovery,
    Repeat,
    Severities,
    Sites,
    Wait,
    channel_body,
    scope_body,
    settings,
    silences,
    thresholds,
    warn_unmatched,
    windows,
)
from vagus_controller.ctl.site_summary import ListAll, OnlySite, at_site, check_site_option
from vagus_controller.ctl.status import URGENT, print_guide, print_mute, print_pause, print_status
from vagus_controller.ctl.timeline import print_timeline
from vagus_controller.ctl.top import Sort, SortFigure, print_top
from vagus_controller.ctl.upgrade import upgrade
from vagus_controller.ctl.upgrade_steps import fetch_steps, print_steps
from vagus_controller.ctl.why import print_why
from vagus_controller.models.guide import GuideView
from vagus_controller.models.names import name_key, parse_pair
from vagus_controller.models.records import (
    MAX_PAUSE_S,
    MAX_REASON_LENGTH,
    MIN_PAUSE_S,
    DrillView,
    IncidentView,
    LedgerEntry,
    PauseView,
    PlanView,
    RestartView,
)
from vagus_controller.models.service_checks import CheckDetailView
from vagus_controller.models.survival import KubernetesView, SurvivalView
from vagus_controller.models.usage import NodeUsage
from vagus_controller.models.views import (
    NOTIFICATION_TEST_S,
    ChannelView,
    FleetView,
    NodeView,
    NotificationTest,
    PairView,
    TimelineEntry,
    WhyView,
)
from vagus_protocol import __version__
from vagus_protocol.messages import Mute
from vagus_runtime.settings import ConfigError, read_line
from vagus_runtime.text import trimmed

_PAUSE_RANGE: Final = f"{MIN_PAUSE_S:.0f} s to {MAX_PAUSE_S / 86_400:.0f} days"

# The base class of all usage errors. Typer does not export this class, so look it up as the parent of `BadParameter`.
_USAGE_ERROR: Final = typer.BadParameter.__mro__[1]

app = typer.Typer(
    name="vagusctl",
    help=(
        "Show the state of a vagus fleet, and move its traffic to the backup and back.\n\n"
        "A pair is two nodes, such as berlin--tokyo. Its traffic uses one path: the first, which is usually "
        "Tailscale, or the backup network. In arguments, they are named `overlay` and `backup`. "
        "A path is proven if it has passed recent tests."
    ),
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    rich_markup_mode=None,
    context_settings={"help_option_names": ["-h", "--help"]},
)

_MAX_LIMIT: Final = 1000
Limit = Annotated[
    int, typer.Option("--limit", "-n", metavar="N", min=1, max=_MAX_LIMIT, help="How many to show, up to 1000.")
]
FleetOption = Annotated[bool, typer.Option("--fleet", help="All pairs.")]


class _LazyClient:
    """Creates the API client when a command first needs it, so that --help works without a token."""

    def __init__(self, url: str, token_file: Path | None) -> None:
        self._url = url
        self._token_file = token_file
        self._client: ApiClient | None = None

    def client(self) -> ApiClient:
        # Cache the client, because the token file may be a pipe that can be read only once.
        if self._client is None:
            self._client = ApiClient(trimmed(self._url).rstrip("/"), _load_token(self._token_file))
        return self._client


def _completion_client(context: typer.Context) -> ApiClient:
    """Return a client with a short timeout for shell completion. Raise `CtlError` if there is no usable token."""
    params = context.find_root().params
    token_file = params.get("token_file")
    url = str(params.get("url") or os.environ.get("VAGUS_URL") or DEFAULT_URL)
    return ApiClient(
        trimmed(url).rstrip("/"), _load_token(Path(token_file) if token_file else None), complete.TIMEOUT_S
    )


def _parameter_hint(parameter: typer.CallbackParam) -> str:
    name = parameter.opts[-1]
    return f"'{name if name.startswith('-') else parameter.metavar or name.upper()}'"


def _check_length(context: typer.Context, parameter: typer.CallbackParam, value: str | None) -> str | None:
    if value is not None and len(value) > MAX_REASON_LENGTH and not context.resilient_parsing:
        message = f"too long: {len(value)} characters, the limit is {MAX_REASON_LENGTH}"
        raise typer.BadParameter(message, context, param_hint=_parameter_hint(parameter))
    return value


def _check_not_empty(context: typer.Context, parameter: typer.CallbackParam, value: str | None) -> str | None:
    if value is not None and not value.strip() and not context.resilient_parsing:
        raise typer.BadParameter("must not be empty", context, param_hint=_parameter_hint(parameter))
    # Trim the value, because a script saved on Windows leaves a carriage return on its last argument.
    return _check_length(context, parameter, value and trimmed(value))


def _check_pair(context: typer.Context, parameter: typer.CallbackParam, value: str) -> str | None:
    if "/" in value and not context.resilient_parsing:
        raise typer.BadParameter(
            f"'{value}' is not a pair: expected two nodes, such as a--b", context, param_hint="'PAIR'"
        )
    return _check_not_empty(context, parameter, value)


_completions = complete.Completions(_completion_client)
OnlySubject = Annotated[
    str | None,
    typer.Argument(
        help="Show only this node or pair, or search for this word.",
        callback=_check_not_empty,
        autocompletion=_completions.subjects,
    ),
]
Reason = Annotated[
    str,
    typer.Option(
        "--reason", metavar="TEXT", help="Why you do this. It is saved with the command.", callback=_check_length
    ),
]
SiteOption = Annotated[
    str | None, typer.Option("--site", help="All pairs with a node at this site.", autocompletion=_completions.sites)
]
NodeOption = Annotated[
    str | None, typer.Option("--node", help="All pairs of this node.", autocompletion=_completions.nodes)
]
PairArgument = Annotated[
    str,
    typer.Argument(
        metavar="PAIR",
        help="Two node names, joined by --.",
        callback=_check_pair,
        autocompletion=_completions.pairs,
    ),
]


def main() -> None:
    for name in ("stdout", "stderr"):
        # The program that started vagusctl may have closed this stream. The command should still run.
        if getattr(sys, name) is None:
            setattr(sys, name, open(os.devnull, "w"))  # noqa: SIM115
        # Print "?" for characters that the terminal cannot encode, instead of crashing.
        getattr(sys, name).reconfigure(errors="replace")
    try:
        code = app(standalone_mode=False)
        sys.stdout.flush()
        sys.exit(code)
    except CtlError as error:
        _exit_with_error(str(error), error.code)
    except UnicodeEncodeError:
        _exit_with_error("an argument is not valid UTF-8: check the encoding of your terminal or script", 2)
    except BrokenPipeError:
        # The reader closed the pipe early, as `head` does.
        _discard_output()
        sys.exit(1)
    except (KeyboardInterrupt, typer.Abort):
        _discard_output()
        sys.exit(130)
    except OSError as error:
        _discard_output()
        _exit_with_error(f"cannot write the output: {error.strerror or error}", 1)
    except Exception as error:
        if isinstance(error, _USAGE_ERROR):
            _exit_with_usage_error(error)
        _exit_with_error(f"internal error in vagusctl: {type(error).__name__}: {error}", 1)


def _discard_output() -> None:
    """Redirect stdout to /dev/null, so that Python does not print another error when it flushes at exit."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _exit_with_error(message: str, code: int) -> NoReturn:
    with contextlib.suppress(OSError):
        print_wrapped(new_console(stderr=True), f"vagusctl: {message}")
        sys.stderr.flush()
    sys.exit(code)


def _exit_with_usage_error(error: Exception) -> NoReturn:
    """Print a usage error as one sentence and exit with status 2."""
    message = error.format_message()  # type: ignore[attr-defined]
    if message.startswith("Usage:"):
        # No command was given, so the message is the full help text.
        sys.stderr.write(message + "\n")
        sys.exit(2)
    context = getattr(error, "ctx", None)
    command = context.command_path if context is not None else "vagusctl"
    end = "" if message.endswith((".", "?")) else "."
    _exit_with_error(f"{message[:1].lower()}{message[1:]}{end} See {command} --help", 2)


def _print_version(requested: bool) -> None:
    if requested:
        typer.echo(f"vagusctl {__version__}")
        raise typer.Exit


@app.callback()
def _common(
    context: typer.Context,
    _shown: Annotated[
        bool, typer.Option("--version", is_eager=True, callback=_print_version, help="Print the version.")
    ] = False,
    url: Annotated[
        str, typer.Option("--url", envvar="VAGUS_URL", help="The controller's address, also read from VAGUS_URL.")
    ] = DEFAULT_URL,
    token_file: Annotated[
        Path | None,
        typer.Option(
            "--token-file",
            metavar="FILE",
            help=f"Read the API token from this file. Without this option, the token comes from "
            f"VAGUS_TOKEN or {DEFAULT_TOKEN_FILE}.",
        ),
    ] = None,
) -> None:
    context.obj = _LazyClient(url, token_file)
    context.with_resource(invoked_with(url, token_file))


@app.command()
def status(
    context: typer.Context,
    verbose: Verbose = False,
    hide_guide: Annotated[
        bool, typer.Option("--hide-guide", help="Stop showing the setup steps for a new fleet.")
    ] = False,
    json: Json = False,
) -> None:
    """Show what is wrong, and whether you have to act."""
    client = api_client(context)
    if hide_guide:
        client.request("DELETE", "/guide")

    def render(console: Console, fleet: FleetView) -> None:
        print_status(console, fleet, verbose=verbose)
        print_steps(console, fetch_steps(client))
        print_guide(console, decode(client.request("GET", "/guide"), GuideView), has_fault=fleet.severity in URGENT)

    show(json, client.request("GET", "/fleet"), FleetView, render)


@app.command()
def links(
    context: typer.Context, verbose: Verbose = False, every: ListAll = False, site: OnlySite = None, json: Json = False
) -> None:
    """Show each pair's path, and whether it can fail over.

    The path that a pair is not using is its standby. It is proven if recent tests from both nodes show that it can
    carry the traffic.
    """
    client = api_client(context)

    def render(console: Console, pairs: tuple[PairView, ...]) -> None:
        if site is not None:
            names = {node.name for node in at_site(decode(client.request("GET", "/nodes"), tuple[NodeView, ...]), site)}
            pairs = tuple(pair for pair in pairs if not names.isdisjoint(pair.nodes))
        print_pairs(console, pairs, verbose=verbose, every=every or site is not None)
        if any(path.relayed_by for pair in pairs for path in pair.paths):
            tables.print_relays(console, decode(client.request("GET", "/nodes"), tuple[NodeView, ...]))

    check_site_option(site, json=json)
    show(json, client.request("GET", "/links"), tuple[PairView, ...], render)


@app.command()
def quorum(context: typer.Context, verbose: Verbose = False, json: Json = False) -> None:
    """Show whether etcd has quorum, and the state of its members."""
    if json:
        typer.echo(api_client(context).request("GET", "/quorum").decode())
    else:
        print_quorum(new_console(), _fleet(context), verbose=verbose)


@app.command()
def survival(context: typer.Context, every: ListAll = False, json: Json = False) -> None:
    """Show what would happen if Tailscale, a VPS or a site failed."""
    client = api_client(context)

    def render(console: Console, view: SurvivalView) -> None:
        cluster = decode(client.request("GET", "/kubernetes"), KubernetesView)
        survival_tables.print_survival(console, view, cluster, every=every)

    show(json, client.request("GET", "/survival"), SurvivalView, render)


@app.command("may-reboot")
def may_reboot(
    context: typer.Context,
    node: Annotated[
        str,
        typer.Argument(
            metavar="NODE", help="The node's name.", callback=_check_not_empty, autocompletion=_completions.nodes
        ),
    ],
    wait: reboot.Wait = False,
    timeout: reboot.Timeout = None,
    json: Json = False,
) -> None:
    """Check that a node may go down now.

    It may if etcd keeps its quorum without the node, and no other pair needs it as a relay. The exit status is 0 if it
    may, 1 if it must not, and 3 if vagus cannot tell.
    """
    if timeout is not None and not wait:
        raise CtlError("--timeout needs --wait", 2)
    wait_s = parse_duration(reboot.DEFAULT_TIMEOUT if timeout is None else timeout, "--timeout") if wait else 0.0
    reboot.ask(api_client(context), node, wait_s, json=json)


@app.command()
def top(
    context: typer.Context,
    node: Annotated[
        str | None,
        typer.Argument(
            metavar="NODE", help="Show only this node.", callback=_check_not_empty, autocompletion=_completions.nodes
        ),
    ] = None,
    at: At = None,
    sort: Sort = SortFigure.CPU,
    limit: Limit = 20,
    json: Json = False,
) -> None:
    """Show the CPU, memory and disk writes of containers, services and pods."""
    moment = None if at is None else parse_moment(at, datetime.now(UTC))
    render = partial(print_top, sort=sort, limit=limit, is_past=at is not None)
    if node is None:
        show(json, api_client(context).request("GET", "/usage", at=moment), list[NodeUsage], render)
    else:
        data = api_client(context).request("GET", f"/nodes/{quote(name_key(node), safe='')}/usage", at=moment)
        show(json, data, NodeUsage, lambda console, view: render(console, [view]))


@app.command()
def kubernetes(context: typer.Context, json: Json = False) -> None:
    """Compare the Kubernetes Nodes with what vagus sees."""
    show(json, api_client(context).request("GET", "/kubernetes"), KubernetesView, survival_tables.print_kubernetes)


@app.command()
def events(
    context: typer.Context,
    subject: OnlySubject = None,
    since: Since = None,
    until: Until = None,
    limit: Limit = 30,
    verbose: Verbose = False,
    json: Json = False,
) -> None:
    """List what has happened, newest first.

    A failover is one entry, however many pairs it moved. --verbose expands each entry into its events and decisions.
    --json prints the individual events. The subject may also be a check.
    """
    period = parse_period(since, until, datetime.now(UTC))
    client = api_client(context)
    about = subject and history_subject(client, subject)
    if json:
        typer.echo(_search(client, "/events", about, limit=limit, **period).decode())
        return
    entries = decode(_search(client, "/timeline", about, limit=limit, **period), list[TimelineEntry])
    if entries or not period:
        print_timeline(new_console(), entries, subject, verbose=verbose)
    if period:
        _describe_period(new_console(), "events", len(entries), limit, subject)


@app.command()
def why(
    context: typer.Context,
    subject: Annotated[
        str,
        typer.Argument(
            metavar="SUBJECT",
            help="A node, a check, a pair (berlin--tokyo), a link (berlin--tokyo/overlay), 'quorum' or 'fleet'.",
            callback=_check_not_empty,
            autocompletion=_completions.why_subjects,
        ),
    ],
    verbose: Verbose = False,
    json: Json = False,
) -> None:
    """Explain the state of a node, check or pair, and what happens next."""
    try:
        data = api_client(context).request("GET", f"/why/{quote(subject, safe='/')}")
    except CtlError as error:
        if error.code != EXIT_FAILED or (check := fetch_check(api_client(context), subject)) is None:
            raise
        show(json, check, CheckDetailView, print_check)
        return
    show(json, data, WhyView, lambda console, view: print_why(console, view, _fleet(context), verbose=verbose))


@app.command()
def switchover(
    context: typer.Context,
    pairs: Annotated[
        list[str] | None,
        typer.Argument(metavar="PAIR", help="Two node names, joined by --.", autocompletion=_completions.pairs),
    ] = None,
    to: Annotated[
        str,
        typer.Option(
            "--to", metavar="PATH", help="The path to move to, such as backup.", autocompletion=_completions.paths
        ),
    ] = "",
    home: Annotated[bool, typer.Option("--home", help="Move each pair back to its first path.")] = False,
    fleet: FleetOption = False,
    site: SiteOption = None,
    node: NodeOption = None,
    reason: Reason = "",
    force: Annotated[
        bool, typer.Option("--force", help="Move even if the path is not proven. Needs --reason.")
    ] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show the plan, and change nothing.")] = False,
    json: Json = False,
) -> None:
    """Move traffic to another path by hand.

    The traffic stays there until you use `sudo vagusctl failback` or `sudo vagusctl switchover --home`. If you
    select several pairs, one moves first, and the others follow when its new path works. Pairs whose current path is
    down move at once.
    """
    if bool(to) == home:
        raise CtlError("specify a destination: --to PATH or --home", 2)
    scopes = {"fleet": "" if fleet else None, "site": site, "node": node}
    chosen = [(scope, target) for scope, target in scopes.items() if target is not None]
    if len(chosen) + bool(pairs) != 1:
        raise CtlError("specify pairs, or one of --fleet, --site SITE and --node NODE", 2)
    if pairs and len(pairs) == 2 and not any(map(parse_pair, pairs)):
        # Accept "a b" as another way to write the pair "a--b".
        pairs = ["--".join(pairs)]
    scope, target = chosen[0] if chosen else ("", "")
    move_warnings.warn(api_client(context), scope or "pair", pairs or [target], may_prompt=not (dry_run or json))
    if pairs and len(pairs) == 1 and to and not dry_run:
        _post_command(
            context, "/switchover", {"pair": pairs[0], "path": to, "reason": reason, "force": force}, json, to
        )
        return
    body = {"path": to, "pairs": pairs or [], "scope": scope, "target": target}
    data = api_client(context).request("POST", "/plans", {**body, "reason": reason, "force": force, "dry_run": dry_run})
    show(json, data, PlanView, moves.print_plan)


@app.command()
def plans(context: typer.Context, verbose: Verbose = False, json: Json = False) -> None:
    """List the current and recent moves of traffic."""
    data = api_client(context).request("GET", "/plans")
    show(json, data, tuple[PlanView, ...], partial(moves.print_plans, verbose=verbose))


@app.command()
def drill(
    context: typer.Context,
    pair: Annotated[
        str | None,
        typer.Argument(metavar="PAIR", help="Two node names, joined by --.", autocompletion=_completions.pairs),
    ] = None,
    site: SiteOption = None,
    fleet: FleetOption = False,
    reason: Reason = "",
    json: Json = False,
) -> None:
    """Rehearse failover and failback, one pair at a time.

    Each pair moves to the backup and back, and vagus measures how long its traffic was interrupted. A drill starts only
    in a healthy fleet. At the first problem, it moves the pair back and stops.
    """
    scopes = {"pair": pair, "site": site, "fleet": "" if fleet else None}
    chosen = [(scope, target) for scope, target in scopes.items() if target is not None]
    if len(chosen) != 1:
        raise CtlError("specify a PAIR, --site SITE or --fleet", 2)
    scope, target = chosen[0]
    move_warnings.warn(api_client(context), scope, [target], may_prompt=not json)
    data = api_client(context).request("POST", "/drills", {"scope": scope, "target": target, "reason": reason})
    show(json, data, DrillView, moves.print_drill_state)


@app.command()
def drills(context: typer.Context, json: Json = False) -> None:
    """Show the progress and results of drills."""
    client = api_client(context)

    def render(console: Console, views: tuple[DrillView, ...]) -> None:
        if views:
            moves.print_drills(console, views)
        else:
            moves.print_last_drills(console, decode(client.request("GET", "/fleet"), FleetView))

    show(json, client.request("GET", "/drills"), tuple[DrillView, ...], render)


@app.command()
def repair(
    context: typer.Context,
    node: Annotated[
        str,
        typer.Argument(metavar="NODE", help="Node name.", callback=_check_not_empty, autocompletion=_completions.nodes),
    ],
    reason: Reason = "",
    json: Json = False,
) -> None:
    """Restart a node's stuck tailscaled, and wait for the result.

    The node must allow this in its own settings. It refuses while Tailscale carries traffic, or if its owner has turned
    Tailscale off. The exit status is 0 only if Tailscale carries traffic again.
    """
    client = api_client(context)
    ordered = decode(client.request("POST", "/restarts", {"node": node, "reason": reason}), RestartView)
    restarts.follow(client, ordered, json=json)


@app.command()
def approve(context: typer.Context, pair: PairArgument, reason: Reason = "", json: Json = False) -> None:
    """Approve the move that vagus recommends for a pair."""
    move_warnings.warn(api_client(context), "pair", [pair], may_prompt=not json)
    _post_command(context, f"/pairs/{quote(pair, safe='')}/approve", {"reason": reason}, json)


@app.command()
def failback(context: typer.Context, pair: PairArgument, reason: Reason = "", json: Json = False) -> None:
    """Move a pair's traffic back to its first path."""
    move_warnings.warn(api_client(context), "pair", [pair], may_prompt=not json)
    _post_command(context, "/failback", {"pair": pair, "reason": reason}, json)


@app.command()
def pause(
    context: typer.Context,
    for_: Annotated[
        str, typer.Option("--for", metavar="DURATION", help="How long, such as 45s, 30m, 2h, 1d or 1h30m.")
    ],
    fleet: FleetOption = False,
    site: SiteOption = None,
    node: NodeOption = None,
    reason: Reason = "",
    json: Json = False,
) -> None:
    """Stop automatic moves for a while.

    This also stops a switchover of several pairs that is in progress. You can still move traffic yourself.
    Notifications continue; to hold them back, use `sudo vagusctl mute`.
    """
    scopes = {"fleet": "" if fleet else None, "site": site, "node": node}
    chosen = [(scope, target) for scope, target in scopes.items() if target is not None]
    if len(chosen) != 1:
        raise CtlError("specify one of --fleet, --site SITE and --node NODE", 2)
    scope, target = chosen[0]
    body = {"scope": scope, "target": target, "reason": reason, "for_s": parse_pause_duration(for_)}
    data = api_client(context).request("POST", "/pauses", body)
    show(json, data, PauseView, print_pause)


@app.command()
def resume(
    context: typer.Context,
    pause_id: Annotated[
        int | None,
        typer.Argument(
            metavar="ID",
            min=1,
            help="The pause's number, as `sudo vagusctl status` shows it.",
            autocompletion=_completions.pauses,
        ),
    ] = None,
    every: Annotated[bool, typer.Option("--all", help="End all pauses.")] = False,
    json: Json = False,
) -> None:
    """End a pause."""
    if (pause_id is None) == (not every):
        raise CtlError("specify a pause ID, or --all", 2)
    client = api_client(context)
    ids = (
        [pause_id]
        if pause_id is not None
        else [view.id for view in decode(client.request("GET", "/pauses"), list[PauseView])]
    )
    for ended_id in ids:
        client.request("DELETE", f"/pauses/{ended_id}")
        if not json:
            typer.echo(f"Pause {ended_id} has ended.")
    if json:
        # With --json, print the pauses that are still active.
        typer.echo(client.request("GET", "/pauses").decode())
    elif not ids:
        typer.echo("No pause is active.")


MutedNode = Annotated[
    str | None,
    typer.Argument(metavar="NODE", help="A node's name.", callback=_check_not_empty, autocompletion=_completions.nodes),
]
MutedSite = Annotated[
    str | None,
    typer.Option(
        "--site", help="All nodes at this site.", callback=_check_not_empty, autocompletion=_completions.sites
    ),
]
MutedFleet = Annotated[bool, typer.Option("--fleet", help="The whole fleet.")]


@app.command()
def mute(
    context: typer.Context,
    node: MutedNode = None,
    for_: Annotated[str, typer.Option("--for", metavar="DURATION", help="How long, such as 30m, 2h or 1d.")] = "1h",
    site: MutedSite = None,
    fleet: MutedFleet = False,
    json: Json = False,
) -> None:
    """Hold back the notifications about a node for a while.

    Failover is not affected. When the mute ends, you are notified of whatever is still wrong. A lost etcd quorum and
    an outage of other nodes are sent even before that, unless you mute the whole fleet.
    """
    _require_one_target(node, site, fleet)
    body = {**scope_body(site, node), "for_s": parse_pause_duration(for_)}
    show(json, api_client(context).request("POST", "/mutes", body), Mute, print_mute)


@app.command()
def unmute(context: typer.Context, node: MutedNode = None, site: MutedSite = None, fleet: MutedFleet = False) -> None:
    """End a mute early."""
    _require_one_target(node, site, fleet)
    api_client(context).request("DELETE", "/mutes", node=node, site=site)
    typer.echo(f"The mute of {node or site or 'the whole fleet'} has ended.")


def _require_one_target(node: str | None, site: str | None, fleet: bool) -> None:
    if (node is not None) + (site is not None) + fleet != 1:
        raise CtlError("specify one of NODE, --site SITE and --fleet", 2)


@app.command()
def incidents(
    context: typer.Context,
    every: Annotated[bool, typer.Option("--all", help="Include closed incidents.")] = False,
    subject: OnlySubject = None,
    since: Since = None,
    until: Until = None,
    limit: Limit = 30,
    verbose: Annotated[
        bool, typer.Option("--verbose", "-v", help="List every incident, even if many nodes have the same fault.")
    ] = False,
    json: Json = False,
) -> None:
    """List open incidents, one line per cause.

    With --since or --until, this lists every incident that was open at some time in that period.
    """
    period = parse_period(since, until, datetime.now(UTC))
    query = {"show": "all" if every or period else "open", "overlapping": bool(period) or None, **period}

    source = context.get_parameter_source("limit")
    max_rows = None if verbose else limit
    if not json and source is not None and source.name == "DEFAULT" and (verbose or query["show"] == "open"):
        # Count all open incidents, although the table may leave some out.
        limit = _MAX_LIMIT

    def render(console: Console, views: list[IncidentView]) -> None:
        if views or not period:
            incident_tables.print_incidents(console, views, subject, every=every, max_rows=max_rows)
        if period:
            _describe_period(console, "incidents", len(views), limit, subject)

    data = _search(api_client(context), "/incidents", subject, limit=limit, **query)
    show(json, data, list[IncidentView], render)


def _search(client: ApiClient, route: str, subject: str | None, **query: Any) -> bytes:
    """Return the entries about `subject`. If it has none and is no node or pair, search their text for it."""
    data = client.request("GET", route, None, subject=subject, **query)
    if not subject or "--" in subject or data != b"[]" or is_node(client, subject):
        return data
    return client.request("GET", route, None, text=subject, **query)


def _describe_period(console: Console, kind: str, found: int, limit: int, subject: str | None) -> None:
    """Say if the period is empty, or may hold more than the list shows."""
    if not found:
        print_wrapped(console, tables.empty_message(f"This period has no {kind}", subject))
    elif found >= limit:
        hint(console, f"This period may have older {kind}. To see them, use --limit or --until.")


IncidentArgument = Annotated[
    int,
    typer.Argument(metavar="ID", min=0, help="The incident's number.", autocompletion=_completions.incidents),
]


@app.command()
def incident(
    context: typer.Context, incident_id: IncidentArgument, verbose: Verbose = False, json: Json = False
) -> None:
    """Show an incident's cause, and what to do about it."""

    def render(console: Console, view: IncidentView) -> None:
        incident_tables.print_incident(console, view, _fleet(context).faults, verbose=verbose)

    show(json, api_client(context).request("GET", f"/incidents/{incident_id}"), IncidentView, render)


@app.command()
def ack(context: typer.Context, incident_id: IncidentArgument, json: Json = False) -> None:
    """Acknowledge an incident, to show that you are working on it."""
    data = api_client(context).request("POST", f"/incidents/{incident_id}/acknowledge")
    _confirm(json, data, f"You have acknowledged incident {incident_id}.")


@app.command()
def note(
    context: typer.Context,
    incident_id: IncidentArgument,
    text: Annotated[str, typer.Argument(metavar="TEXT", help="Text of the note.", callback=_check_not_empty)],
    json: Json = False,
) -> None:
    """Add a note to an incident."""
    data = api_client(context).request("POST", f"/incidents/{incident_id}/note", {"text": text})
    _confirm(json, data, f"Your note was added to incident {incident_id}.")


@app.command()
def resolve(
    context: typer.Context,
    incident_id: IncidentArgument,
    why: Annotated[str, typer.Option("--note", metavar="TEXT", help="Why it is resolved.", callback=_check_not_empty)],
    json: Json = False,
) -> None:
    """Close an incident.

    You can close an incident whose problems remain. A new or worse problem reopens it.
    """
    data = api_client(context).request("POST", f"/incidents/{incident_id}/resolve", {"note": why})
    _confirm(json, data, f"Incident {incident_id} is closed. A new or worse problem would reopen it.")


notify = typer.Typer(invoke_without_command=True)
app.command()(upgrade)
app.command()(silences)
app.add_typer(nodes, name="nodes")
app.add_typer(checks, name="checks")
app.add_typer(notify, name="notify")
app.add_typer(heartbeat, name="heartbeat")
app.add_typer(users, name="users")
app.add_typer(tokens, name="tokens")
app.add_typer(windows, name="windows")
app.add_typer(thresholds, name="thresholds")
app.add_typer(health, name="health")
app.add_typer(settings, name="settings")


@notify.callback()
def notify_alone(context: typer.Context) -> None:
    """Manage notification channels."""
    if context.invoked_subcommand is None:
        notify_channels(context)


@notify.command("channels")
def notify_channels(context: typer.Context, json: Json = False) -> None:
    """List channels, with their state and queue."""
    data = api_client(context).request("GET", "/notifications")
    show(json, data, tuple[ChannelView, ...], incident_tables.print_channels)
    warn_unmatched(context)


ChannelArgument = Annotated[
    str,
    typer.Argument(
        metavar="CHANNEL", help="Channel name, from `notify channels`.", autocompletion=_completions.channels
    ),
]


@notify.command("add")
def notify_add(
    context: typer.Context,
    name: Annotated[str, typer.Argument(metavar="NAME", help="Channel name, such as ops.")],
    severities: Severities = None,
    kinds: Kinds = None,
    sites: Sites = None,
    quiet: Quiet = None,
    repeat: Repeat = None,
    recovery: Recovery = None,
    wait: Wait = None,
) -> None:
    """Add a channel.

    The command asks for the channel's Apprise URL, such as tgram://BOT_TOKEN/CHAT_ID, or reads it from standard input.
    """
    body = channel_body(severities, kinds, sites, quiet, repeat, recovery, wait)
    api_client(context).request("POST", "/notifications", {"name": name, "url": read_secret("URL"), **body})
    typer.echo(adapt_hints(f"{name} added; test it with: sudo vagusctl notify test {name}"))
    warn_unmatched(context)


@notify.command("change")
def notify_change(
    context: typer.Context,
    channel: ChannelArgument,
    url: Annotated[bool, typer.Option("--url", help="Ask for a new URL, or read it from standard input.")] = False,
    severities: Severities = None,
    kinds: Kinds = None,
    sites: Sites = None,
    quiet: Quiet = None,
    repeat: Repeat = None,
    recovery: Recovery = None,
    wait: Wait = None,
) -> None:
    """Change a channel. Options that you omit keep their values."""
    body = channel_body(severities, kinds, sites, quiet, repeat, recovery, wait)
    if url:
        body["url"] = read_secret("URL")
    api_client(context).request("PUT", f"/notifications/{quote(channel, safe='')}", body)
    typer.echo(f"{channel} changed")
    warn_unmatched(context)


@notify.command("remove")
def notify_remove(context: typer.Context, channel: ChannelArgument) -> None:
    """Remove a channel."""
    api_client(context).request("DELETE", f"/notifications/{quote(channel, safe='')}")
    typer.echo(f"{channel} removed")


@notify.command("test")
def notify_test(context: typer.Context, channel: ChannelArgument, json: Json = False) -> None:
    """Send a test notification and wait for the result."""
    client = api_client(context)
    client.set_timeout(NOTIFICATION_TEST_S + 10)
    data = client.request("POST", "/notifications/test", {"channel": channel})
    result = decode(data, NotificationTest)
    if json:
        typer.echo(data.decode())
    elif result.delivered:
        typer.echo(f"{channel}: {result.detail}")
    if not result.delivered:
        raise CtlError(f"delivery to {channel} failed: {result.detail}")


@app.command()
def watch(
    context: typer.Context,
    json: Json = False,
    by_line: Annotated[bool, typer.Option("--lines", help="Print line by line, even on a terminal.")] = False,
) -> None:
    """Watch the fleet live in the terminal, until Ctrl-C.

    In a pipe or file, or with --lines, it prints events and decisions as they happen, one per line. With --json, it
    prints one object per line, with the keys `topic` and `data`.
    """
    client, console = api_client(context), new_console()
    if json or by_line or not console.is_terminal or console.is_dumb_terminal:
        watching.watch_lines(client, console, json=json)
    else:
        watching.watch_screen(client, console)


help_pages.install(app)


def _fleet(context: typer.Context) -> FleetView:
    return decode(api_client(context).request("GET", "/fleet"), FleetView)


def _confirm(json: bool, data: bytes, message: str) -> None:
    show(json, data, IncidentView, lambda console, _incident: print_wrapped(console, message))


def _post_command(context: typer.Context, path: str, body: dict[str, Any], json: bool, held_on: str = "") -> None:
    data = api_client(context).request("POST", path, body)
    show(json, data, LedgerEntry, partial(moves.print_move, held_on=held_on))


def _load_token(file: Path | None) -> str:
    token = trimmed(os.environ.get("VAGUS_TOKEN", ""))
    if file is None and token:
        return token
    if file is None and not DEFAULT_TOKEN_FILE.parent.exists():
        raise CtlError(
            "there is no controller on this machine. To use a remote one, set VAGUS_URL to its address and "
            "VAGUS_TOKEN to an API token (create one on its page under Account). To try vagus here, run vagus-demo",
            EXIT_FORBIDDEN,
        )
    file = file or DEFAULT_TOKEN_FILE
    try:
        return read_line(file)
    except ConfigError as error:
        raise CtlError(f"no token: {error}. Use sudo, pass --token-file, or set VAGUS_TOKEN", EXIT_FORBIDDEN) from None


def parse_pause_duration(text: str) -> float:
    """Parse a pause duration such as "2h", "90s" or "1h30m" into seconds. Raise `CtlError` if it is invalid."""
    duration_s = parse_duration(text, "--for")
    if not MIN_PAUSE_S <= duration_s <= MAX_PAUSE_S:
        raise CtlError(f"--for: expected a duration of {_PAUSE_RANGE}, not '{text[:60]}'", 2)
    return duration_s
