"""Tests the `vagusctl` command against the real API."""

from __future__ import annotations

import json
import pty
import signal
import socket
import subprocess
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import httpx2
import msgspec
import pytest
from msgspec.structs import replace

from browser import incident_samples, samples
from contract.api_harness import PAIR, TOKEN, ApiServer
from contract.clients import CtlRunner, assert_ctl_error, ctl_environment
from contract.vagusctl import PROGRAM
from sim.engine.incidents.relay_harness import RelayHarness
from support import wording
from vagus_controller.models.records import DrillRequest, PlanRequest
from vagus_controller.models.views import FleetView, MoveWarning, WindowView
from vagus_lab.polling import DEFAULT_TIMEOUT_S
from vagus_protocol.path_names import name_overlay

SESSION_WARNING = MoveWarning(code="tailscale-session", text="A move resets the open session.")


def with_open_session(view):
    pairs = (replace(pair, move_warnings=(SESSION_WARNING,)) if pair.name == PAIR else pair for pair in view.pairs)
    return replace(view, pairs=tuple(pairs))


# --- Read-only commands ----------------------------------------------------------------------------------------------


def test_status_command_shows_each_fault_and_what_to_do(api_server: ApiServer, ctl: CtlRunner) -> None:
    healthy = ctl("status")
    assert healthy.returncode == 0
    assert healthy.stdout.splitlines()[:2] == [samples.healthy().summary, "  No action is needed."]
    api_server.operator.view = samples.troubled()
    [fault] = samples.troubled().faults
    bad = ctl("status").stdout
    assert bad.splitlines()[:2] == [fault.text, f"  {fault.advice}"]
    assert "load pi-osaka" not in bad
    assert "load pi-osaka" in ctl("status", "--verbose").stdout
    assert "on standby" not in bad
    api_server.operator.view = samples.standby()
    assert f"This controller is on standby, because brain-1 {wording.LEADER} 3" in ctl("status").stdout


def test_status_lists_pauses_and_maintenance_windows(api_server: ApiServer, ctl: CtlRunner) -> None:
    window = WindowView(scope="site", target="osaka", at="sun 02:00-04:00", reason="router firmware")
    api_server.operator.view = replace(samples.troubled(), windows=(window,))
    assert ctl("status").stdout.splitlines()[3:9] == [
        "Automatic moves are paused for site lisbon, and resume in 42 min.",
        "  Paused by ines: router swap",
        "  To end the pause now, run `vagusctl resume 4`.",
        "",
        "Automatic moves are off for site osaka during the maintenance window sun 02:00-04:00 UTC.",
        "  Reason: router firmware",
    ]


def test_nodes_links_and_quorum_commands_list_every_entry(api_server: ApiServer, ctl: CtlRunner) -> None:
    view = api_server.operator.view = samples.rated(samples.troubled())
    nodes = ctl("nodes").stdout
    assert all(node.name in nodes and node.site in nodes for node in view.nodes)
    links = ctl("links").stdout
    assert all(pair.name in links for pair in view.pairs)
    assert "overlay" in links
    assert "backup" in links
    quorum = ctl("quorum").stdout
    assert quorum.startswith("etcd has quorum with 3 of 3 members")
    assert all(member.node in quorum for member in view.quorum.members)


def test_links_and_nodes_commands_show_relay_traffic(api_server: ApiServer, ctl: CtlRunner) -> None:
    api_server.operator.view = RelayHarness().view()
    for command in ("links", "nodes"):
        assert ctl(command).stdout.endswith("vps relays the backup for 3 pairs: 2.0 KiB/s, 4.0 MiB in total\n")


def test_events_and_why_commands_show_history_of_a_subject(api_server: ApiServer, ctl: CtlRunner) -> None:
    assert "There are no events." in ctl("events").stdout
    api_server.record_event(f"{PAIR}/overlay", "the overlay is down")
    api_server.record_event("pi-9", "another thing")
    api_server.record_decision(PAIR)
    assert "Another thing" in ctl("events").stdout
    assert "Another thing" in ctl("events", "another").stdout
    assert "Another thing" not in ctl("events", "etcd").stdout
    assert "Another thing" not in ctl("events", PAIR).stdout
    assert "Another thing" not in ctl("events", "-n", "1", PAIR).stdout
    assert "PAIR" not in ctl("why", "fleet").stdout, "only pairs get a table of links"
    assert "6 probes in a row" not in ctl("why", PAIR).stdout
    why = ctl("why", PAIR, "--verbose")
    assert why.returncode == 0
    assert ctl("why", f"{PAIR}\r").returncode == 0, "a trailing carriage return should be ignored"
    for expected in ("failover", "6 probes in a row without an answer", "the overlay is down", "backup"):
        assert expected in why.stdout
    for expected in ("overlay proven", "block", "a sees overlay down", "pass", "from both ends"):
        assert expected in why.stdout


@pytest.mark.parametrize(
    ("arguments", "path"),
    [
        (("status",), "fleet"),
        (("nodes",), "nodes"),
        (("links",), "pairs"),
        (("quorum",), "quorum"),
    ],
)
def test_json_output_matches_the_api_response(
    api_server: ApiServer, ctl: CtlRunner, arguments: tuple[str, ...], path: str
) -> None:
    api_server.operator.view = samples.hostile()
    document = json.loads(msgspec.json.encode(api_server.operator.view))
    actual = json.loads(ctl(*arguments, "--json").stdout)
    assert actual == (document if path == "fleet" else document[path])


def test_events_and_why_commands_support_json_output(api_server: ApiServer, ctl: CtlRunner) -> None:
    entry = api_server.record_event("pi-1", "news")
    assert json.loads(ctl("events", "--json").stdout) == [json.loads(msgspec.json.encode(entry)) | {"summary": "news"}]
    assert json.loads(ctl("why", PAIR, "--json").stdout)["subject"] == PAIR


@pytest.mark.parametrize("columns", ["40", "80", "200"])
def test_tables_fit_the_terminal(api_server: ApiServer, ctl: CtlRunner, columns: str) -> None:
    api_server.operator.view = samples.troubled()
    api_server.record_event("pi-1", "a long story, " * 20)
    for command in ("status", "nodes", "links", "quorum", "events", "survival", "kubernetes"):
        lines = ctl(command, COLUMNS=columns).stdout.splitlines()
        assert lines
        assert max(map(len, lines)) <= int(columns), command


@pytest.mark.parametrize("label", ["Tailscale", "overlay"])
def test_vagusctl_learns_the_first_paths_name_from_the_controller(api_server: ApiServer, label: str) -> None:
    name_overlay(tailscale=label == "Tailscale")
    links = subprocess.check_output([PROGRAM, "links"], env=ctl_environment(api_server.url), text=True)
    assert f"  {label}  up" in links


@pytest.mark.parametrize("columns", ["60", "80"])
def test_narrow_tables_do_not_truncate_names_or_states(api_server: ApiServer, ctl: CtlRunner, columns: str) -> None:
    view = samples.troubled()
    longer = {node.name: f"{node.name}-raspberry-pi-4-rack-2" for node in view.nodes}
    text = msgspec.json.encode(view).decode()
    for name, long in longer.items():
        text = text.replace(name, long)
    api_server.operator.view = msgspec.json.decode(text, type=FleetView)
    nodes = ctl("nodes", COLUMNS=columns).stdout
    for node in api_server.operator.view.nodes:
        assert any(node.name in line and "online" in line.split() for line in nodes.splitlines())
    links = ctl("links", COLUMNS=columns).stdout
    assert "STATE" in links
    assert "  ready  " in links
    for pair in api_server.operator.view.pairs:
        assert f"{pair.nodes[0]}--" in links
        assert pair.nodes[1] in links
    assert max(map(len, (nodes + links).splitlines())) <= int(columns)


def test_piped_output_does_not_wrap_rows(api_server: ApiServer, ctl: CtlRunner) -> None:
    api_server.record_event("pi-1", "a long story, " * 60 + "and its end")
    [line] = [line for line in ctl("events").stdout.splitlines() if "pi-1" in line]
    assert line.endswith("and its end.")


def test_escape_sequences_and_markup_in_data_are_not_interpreted(api_server: ApiServer, ctl: CtlRunner) -> None:
    hostile = "\x1b]0;owned\x07\x1b[31m[bold]red[/bold] \x9b31m\u202e"
    view = samples.troubled()
    api_server.operator.view = msgspec.structs.replace(
        view,
        summary=hostile,
        nodes=tuple(msgspec.structs.replace(item, site=hostile, drift=(hostile,)) for item in view.nodes),
        pairs=tuple(msgspec.structs.replace(item, reason=hostile) for item in view.pairs),
        quorum=msgspec.structs.replace(view.quorum, leader=hostile),
    )
    api_server.record_event("pi-1", hostile)
    events = ctl("events").stdout
    assert "[bold]red[/bold]" in events
    for command in ("status", "nodes", "links", "quorum", "events", "survival", "kubernetes"):
        result = ctl(command)
        assert result.returncode == 0, result.stderr
        assert not set("\x1b\x07\x9b\u202e") & set(result.stdout)


def test_ascii_terminal_gets_replacement_characters(api_server: ApiServer, ctl: CtlRunner) -> None:
    api_server.record_event("pi-1", "Zürich ⇄ Ōsaka")
    result = ctl("events", PYTHONIOENCODING="ascii")
    assert result.returncode == 0
    assert "Z?rich" in result.stdout


def test_closed_output_pipe_causes_no_error_message(api_server: ApiServer) -> None:
    for _ in range(900):
        api_server.record_event("pi-1", "x" * 300)
    result = subprocess.run(
        f"{PROGRAM} events -n 900 | head -1",
        shell=True,
        env=ctl_environment(api_server.url),
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    assert result.stderr == ""


# --- Commands that change state --------------------------------------------------------------------------------------


def test_switchover_and_failback_commands_reach_the_controller(api_server: ApiServer, ctl: CtlRunner) -> None:
    result = ctl("switchover", PAIR, "--to", "backup", "--reason", "new router", "--force")
    assert result.returncode == 0
    assert f"accepted the switchover of {PAIR} to the backup" in result.stdout
    assert json.loads(ctl("failback", PAIR, "--json").stdout)["action"] == "failback"
    (kind, pair, path, author, reason, force), failback = api_server.operator.calls
    assert (kind, pair, path, reason, force) == ("switchover", PAIR, "backup", "new router", True)
    assert author.endswith(f"@{socket.gethostname()}")
    assert failback[:2] == ("failback", PAIR)


def test_switchover_command_can_move_many_pairs_or_preview_the_move(api_server: ApiServer, ctl: CtlRunner) -> None:
    dry = ctl("switchover", "--fleet", "--to", "backup", "--dry-run")
    assert dry.returncode == 0
    canary, other = (pair.name for pair in api_server.operator.view.pairs[:2])
    for expected in (
        "dry run of the switchover of 2 pairs",
        canary,
        "being tested",
        "waiting",
        "repeat the command without --dry-run",
        "already",
    ):
        assert expected in dry.stdout
    assert dry.stdout.index(canary) < dry.stdout.index(other)
    assert ctl("switchover", "--node", "pi-osaka", "--home").returncode == 0
    assert ctl("switchover", PAIR, other, "--to", "backup", "--reason", "router", "--force").returncode == 0
    assert ctl("switchover", PAIR, "--to", "backup", "--dry-run").returncode == 0
    assert [call[1] for call in api_server.operator.calls] == [
        PlanRequest(path="backup", scope="fleet", dry_run=True),
        PlanRequest(scope="node", target="pi-osaka"),
        PlanRequest(path="backup", pairs=(PAIR, other), reason="router", force=True),
        PlanRequest(path="backup", pairs=(PAIR,), dry_run=True),
    ]
    output = ctl("plans").stdout
    assert "0 of 2" in output
    assert "switchover of 2 pairs to backup" in output


def test_drill_command_starts_drills_and_results_are_listed(api_server: ApiServer, ctl: CtlRunner) -> None:
    started = ctl("drill", PAIR, "--reason", "to know")
    assert started.returncode == 0
    assert started.stdout.startswith("Drill 3 passed for 1 pair.")
    assert ctl("drill", "--site", "osaka").returncode == 0
    assert ctl("drill", "--fleet").returncode == 0
    assert ctl("drill").returncode == 2
    assert ctl("drill", PAIR, "--fleet").returncode == 2
    assert [call[1] for call in api_server.operator.calls] == [
        DrillRequest(scope="pair", target=PAIR, reason="to know"),
        DrillRequest(scope="site", target="osaka"),
        DrillRequest(scope="fleet"),
    ]
    output = ctl("drills").stdout
    for expected in (PAIR, "passed", "40 ms", "none"):
        assert expected in output
    assert "The last drill, 3 d ago, passed." in ctl("why", PAIR).stdout


@pytest.mark.parametrize(
    "command",
    [
        ("drill", PAIR),
        ("drill", "--fleet"),
        ("switchover", PAIR, "--to", "backup"),
        ("switchover", "--node", PAIR.partition("--")[0], "--to", "backup", "--dry-run"),
        ("failback", PAIR),
    ],
)
def test_move_started_by_a_script_prints_its_warnings_without_asking_for_confirmation(api_server, ctl, command):
    assert "Warning" not in ctl(*command).stderr
    api_server.operator.view = with_open_session(api_server.operator.view)
    result = ctl(*command)
    assert (result.returncode, result.stderr) == (0, f"Warning: {SESSION_WARNING.text}\n")


@pytest.mark.parametrize(("reply", "moves"), [("y", 1), ("n", 0), ("", 0)])
def test_user_in_a_terminal_must_confirm_a_move_that_would_cut_a_connection(api_server, reply, moves):
    api_server.operator.view = with_open_session(api_server.operator.view)
    leader, follower = pty.openpty()
    with open(leader, "wb", 0) as keyboard, open(follower) as terminal:
        keyboard.write(f"{reply}\n".encode())
        command = [PROGRAM, "drill", PAIR]
        result = subprocess.run(
            command,
            env=ctl_environment(api_server.url),
            stdin=terminal,
            stdout=terminal,
            stderr=subprocess.PIPE,
            check=False,
        )
    assert b"anyway?" in result.stderr
    assert (len(api_server.operator.calls), result.returncode) == (moves, 0 if moves else 1)


def test_approve_command_approves_a_recommended_move(api_server: ApiServer, ctl: CtlRunner) -> None:
    result = ctl("approve", PAIR, "--reason", "seen")
    assert f"accepted the failover of {PAIR}" in result.stdout
    assert api_server.operator.calls[0][:2] == ("approve", PAIR)


def test_pause_and_resume_commands_create_and_end_pauses(api_server: ApiServer, ctl: CtlRunner) -> None:
    paused = ctl("pause", "--node", "pi-osaka", "--for", "1h30m", "--reason", "a new disk")
    assert paused.returncode == 0
    assert "node pi-osaka" in paused.stdout
    assert ctl("pause", "--fleet", "--for", "2h").returncode == 0
    assert [call[:3] + call[4:] for call in api_server.operator.calls] == [
        ("pause", "node", "pi-osaka", "a new disk", 5400.0),
        ("pause", "fleet", "", "", 7200.0),
    ]
    first, second = [str(pause.id) for pause in api_server.operator.view.pauses]
    assert f"Pause {first} has ended" in ctl("resume", first).stdout
    assert f"no pause {first}; active pauses: {second}" in assert_ctl_error(ctl("resume", first), 1)
    assert json.loads(ctl("resume", "--all", "--json").stdout) == []
    assert ctl("pause", "--fleet", "--for", "2h").returncode == 0
    assert "has ended" in ctl("resume", "--all").stdout
    assert "No pause is active" in ctl("resume", "--all").stdout


@pytest.mark.parametrize(
    ("arguments", "code", "expected"),
    [
        (("why", "pi-berlin--pi-osak"), 1, "did you mean pi-berlin--pi-osaka"),
        (("switchover", "pi-berlin--pi-osak", "--to", "backup"), 1, "did you mean pi-berlin--pi-osaka"),
        (("switchover", PAIR, "--to", "NO WAY"), 1, "path: "),
        (("switchover", "--to", "backup"), 2, "specify pairs, or one of --fleet"),
        (("switchover", PAIR, "--fleet", "--to", "backup"), 2, "specify pairs, or one of --fleet"),
        (("switchover", PAIR, "--to", "backup", "--home"), 2, "--to PATH or --home"),
        (("switchover", "--site", "atlantis", "--to", "backup"), 1, "no site 'atlantis'"),
        (("failback", "nonsense"), 1, "no pair 'nonsense'"),
        (("pause", "--site", "atlantis", "--for", "1h"), 1, "no site 'atlantis'; available: "),
        (("pause", "--fleet", "--node", "pi-osaka", "--for", "1h"), 2, "one of --fleet, --site SITE and --node NODE"),
        (("pause", "--for", "1h"), 2, "one of --fleet"),
        (("pause", "--fleet", "--for", "soon"), 2, "a duration such as 45s, 30m, 2h, 1d or 1h30m"),
        (("pause", "--fleet", "--for", "999d"), 2, "a duration of 1 s to 30 days"),
        (("resume",), 2, "a pause ID, or --all"),
        (("why", "../../metrics"), 1, "is it older than this vagusctl"),
        (("why", "pi-osak"), 1, "no node 'pi-osak'; did you mean pi-osaka"),
        (("why", f"{PAIR}/lte"), 1, "no path 'lte'; available: "),
        (("why", ""), 2, "'SUBJECT': must not be empty. See vagusctl why --help"),
        (("failback", ""), 2, "'PAIR': must not be empty. See vagusctl failback --help"),
        (
            ("approve", f"{PAIR}/overlay"),
            2,
            "is not a pair: expected two nodes, such as a--b. See vagusctl approve --help",
        ),
        (("note", "12", " "), 2, "'TEXT': must not be empty"),
        (("resolve", "12", "--note", ""), 2, "'--note': must not be empty"),
        (("incident", "99"), 1, "no open or recent incident 99"),
        (("incident", "--", "-1"), 2, "'ID'"),
        (("fly",), 2, "no such command 'fly'. See vagusctl --help"),
        (("statu",), 2, "Did you mean 'status'? See vagusctl --help"),
        (("status", "--jsn"), 2, "(Possible options: --json). See vagusctl status --help"),
        (("status", "more"), 2, "unexpected extra argument"),
        (("switchover", PAIR), 2, "specify a destination: --to PATH or --home"),
        (("events", "-n", "0"), 2, "'--limit' / '-n'"),
        (("pause", "--fleet"), 2, "missing option '--for'. See vagusctl pause --help"),
        (("--token-file",), 2, "requires an argument. See vagusctl --help"),
    ],
)
def test_invalid_arguments_print_a_one_line_error(
    ctl: CtlRunner, arguments: tuple[str, ...], code: int, expected: str
) -> None:
    assert expected in assert_ctl_error(ctl(*arguments), code)


def test_running_without_a_command_prints_usage(ctl: CtlRunner) -> None:
    result = ctl()
    assert result.returncode == 2
    assert result.stderr.startswith("Usage: vagusctl")
    assert "watch" in result.stderr


def test_help_does_not_truncate_command_summaries(ctl: CtlRunner) -> None:
    result = ctl("--help", COLUMNS="60")
    assert result.returncode == 0
    assert "Show what is wrong, and whether you have to act." in " ".join(result.stdout.split())
    assert "..." not in result.stdout


def test_events_and_incidents_commands_print_a_message_when_nothing_matches_the_name(ctl: CtlRunner) -> None:
    assert "no events about nobody. To check the name, run `vagusctl nodes`" in ctl("events", "nobody").stdout
    assert "no open incidents about nobody" in ctl("incidents", "nobody").stdout


def test_refused_command_prints_the_controllers_reason(api_server: ApiServer, ctl: CtlRunner) -> None:
    api_server.operator.refusal = "the backup is not proven; fix it, or force the move"
    assert api_server.operator.refusal in assert_ctl_error(ctl("switchover", PAIR, "--to", "backup"), 1)


# --- Connection problems ---------------------------------------------------------------------------------------------


def test_unreachable_controller_error_suggests_what_to_check(ctl: CtlRunner) -> None:
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        error = assert_ctl_error(ctl("status", VAGUS_URL=f"http://127.0.0.1:{silent.getsockname()[1]}"), 3)
    assert "cannot be reached" in error
    assert "systemctl status vagus-controller" in error
    assert "--url" in error


@pytest.mark.parametrize(
    "url", ["", "127.0.0.1:8118", "ftp://x", "http://", "http://[", "http://a b", "http://x:99999"]
)
def test_invalid_url_error_mentions_the_url_option(ctl: CtlRunner, url: str) -> None:
    result = ctl("--url", url, "status")
    assert result.returncode in (2, 3)
    assert result.stderr.startswith("vagusctl: ")
    assert "--url" in result.stderr


def test_error_hints_at_wrong_url_when_server_is_not_a_controller(ctl: CtlRunner) -> None:
    class ForeignHandler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200 if self.path.endswith("fleet") else 500)
            self.end_headers()
            self.wfile.write(b"<html>hello</html>")

        def log_message(self, *_: object) -> None:
            pass

    with HTTPServer(("127.0.0.1", 0), ForeignHandler) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            url = f"http://127.0.0.1:{server.server_port}"
            assert "is this a vagus controller" in assert_ctl_error(ctl("status", VAGUS_URL=url), 1)
            assert "returned 500 Internal Server Error: is this a vagus controller" in assert_ctl_error(
                ctl("nodes", VAGUS_URL=url), 1
            )
        finally:
            server.shutdown()
            thread.join()


def test_vagusctl_explains_an_unknown_api_route_and_an_http_redirect(ctl: CtlRunner) -> None:
    class OldControllerHandler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            moved = self.path.endswith("fleet")
            self.send_response(301 if moved else 404)
            if moved:
                self.send_header("Location", "https://vagus.example.org/api/v1/fleet")
            self.end_headers()
            self.wfile.write(b'{"detail": "nothing is served here; see /api/v1/openapi.json for the available routes"}')

        def log_message(self, *_: object) -> None:
            pass

    with HTTPServer(("127.0.0.1", 0), OldControllerHandler) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            url = f"http://127.0.0.1:{server.server_port}"
            assert "has no route /api/v1/drills: is it older than this vagusctl" in assert_ctl_error(
                ctl("drills", VAGUS_URL=url), 1
            )
            assert "redirects to https://vagus.example.org" in assert_ctl_error(ctl("status", VAGUS_URL=url), 1)
        finally:
            server.shutdown()
            thread.join()


# --- Shell completion ------------------------------------------------------------------------------------------------


def completions(ctl: CtlRunner, line: str, **extra_env: str) -> list[str]:
    """Return the completions that bash is offered at the end of `line`."""
    parts = line.split(" ")
    env = {"_VAGUSCTL_COMPLETE": "complete_bash", "COMP_WORDS": line, "COMP_CWORD": str(len(parts) - 1)}
    result = ctl(**env, **extra_env)
    assert result.returncode == 0
    assert result.stderr == ""
    return result.stdout.split()


def test_shell_completion_offers_names_fetched_from_the_controller(api_server: ApiServer, ctl: CtlRunner) -> None:
    healthy = samples.healthy()
    pairs = [pair.name for pair in healthy.pairs]
    assert completions(ctl, "vagusctl failback ") == pairs
    assert completions(ctl, "vagusctl failback pi-l") == [name for name in pairs if name.startswith("pi-l")]
    assert completions(ctl, "vagusctl pause --node ") == [node.name for node in healthy.nodes]
    assert sorted(completions(ctl, "vagusctl pause --site ")) == sorted(node.site for node in healthy.nodes)
    assert completions(ctl, f"vagusctl switchover {PAIR} --to ") == ["overlay", "backup"]
    assert completions(ctl, "vagusctl incident ") == ["12"]
    assert completions(ctl, "vagusctl notify test ") == [channel.name for channel in incident_samples.channels()]
    assert completions(ctl, "vagusctl why pi-berlin--pi-osaka/") == [
        "pi-berlin--pi-osaka/overlay",
        "pi-berlin--pi-osaka/backup",
    ]
    assert completions(ctl, "vagusctl why quo") == ["quorum"]
    assert completions(ctl, f"vagusctl --url {api_server.url} why vps", VAGUS_URL="http://127.0.0.1:1") == ["vps-fra"]


def test_completion_is_silent_when_controller_is_unavailable(ctl: CtlRunner, tmp_path: Path) -> None:
    assert completions(ctl, "vagusctl failback ", VAGUS_URL="http://127.0.0.1:1") == []
    assert completions(ctl, "vagusctl failback ", VAGUS_URL="no url") == []
    assert completions(ctl, "vagusctl failback ", VAGUS_TOKEN="another-token-altogether") == []
    assert completions(ctl, f"vagusctl --token-file {tmp_path / 'none'} failback ") == []


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_completions_contain_no_shell_metacharacters(api_server: ApiServer, ctl: CtlRunner, shell: str) -> None:
    hostile = "$(reboot)`reboot`;'\"\x1b[31m"
    [incident] = api_server.operator.open_incidents.values()
    api_server.operator.open_incidents = {12: msgspec.structs.replace(incident, title=hostile)}
    view = api_server.operator.view
    nodes = tuple(msgspec.structs.replace(node, site=hostile) for node in view.nodes)
    api_server.operator.view = msgspec.structs.replace(view, nodes=nodes)
    for line in ("vagusctl incident ", "vagusctl pause --site ", "vagusctl pause --node "):
        result = ctl(
            _VAGUSCTL_COMPLETE=f"complete_{shell}",
            _TYPER_COMPLETE_ARGS=line,
            _TYPER_COMPLETE_FISH_ACTION="get-args",
            _TYPER_COMPLETE_WORD_TO_COMPLETE="",
            COMP_WORDS=line,
            COMP_CWORD=str(len(line.split(" ")) - 1),
        )
        assert not set("$`;\\\x1b") & set(result.stdout)
        assert "$(reboot)" not in result.stdout


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_completion_script_is_printed_for_each_shell(ctl: CtlRunner, shell: str) -> None:
    result = ctl(_VAGUSCTL_COMPLETE=f"source_{shell}")
    assert result.returncode == 0
    assert "vagusctl" in result.stdout


# --- Tokens ----------------------------------------------------------------------------------------------------------


def test_viewer_token_can_read_but_not_send_commands(api_server: ApiServer, ctl: CtlRunner) -> None:
    body = {"name": "board", "role": "viewer"}
    created = httpx2.post(
        f"{api_server.url}/api/v1/tokens",
        json=body,
        headers={"Authorization": f"Bearer {TOKEN}"},
        timeout=DEFAULT_TIMEOUT_S,
    )
    viewer = {"VAGUS_TOKEN": created.json()["secret"]}
    assert ctl("status", **viewer).returncode == 0
    assert wording.NEEDS_OPERATOR in assert_ctl_error(
        ctl("pause", "--fleet", "--for", "1h", "--reason", "tea", **viewer), 4
    )
    assert api_server.operator.calls == []


def test_missing_or_wrong_token_is_explained(ctl: CtlRunner, tmp_path: Path) -> None:
    assert wording.UNKNOWN_TOKEN in assert_ctl_error(ctl("status", VAGUS_TOKEN="another-token-altogether"), 4)
    assert "contains spaces or non-ASCII" in assert_ctl_error(ctl("status", VAGUS_TOKEN="zwei wörter"), 4)
    file = tmp_path / "token"
    assert f"no token: {file}: does not exist" in assert_ctl_error(ctl("--token-file", str(file), "status"), 4)
    file.write_text(TOKEN + "\n")
    assert ctl("--token-file", str(file), "status", VAGUS_TOKEN="another-token-altogether").returncode == 0
    file.write_bytes(b"z\xfcrich\n")
    assert "line 1 is not valid UTF-8" in assert_ctl_error(ctl("--token-file", str(file), "status"), 4)


# --- The watch command -----------------------------------------------------------------------------------------------


class WatchProcess:
    """Runs `vagusctl watch` in a subprocess. `expect` reads output until a line contains the given text."""

    def __init__(self, url: str, *arguments: str) -> None:
        self.process = subprocess.Popen(
            [PROGRAM, "watch", *arguments],
            env=ctl_environment(url, PYTHONUNBUFFERED="1"),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self._alarm = threading.Timer(40, self.process.kill)
        self._alarm.start()

    def expect(self, text: str) -> str:
        assert self.process.stdout is not None
        lines = []
        for line in self.process.stdout:
            lines.append(line)
            if text in line:
                return line
        raise AssertionError(f"{text!r} did not come, but {lines}")

    def close(self) -> None:
        self._alarm.cancel()
        self.process.kill()
        self.process.wait(10)
        assert self.process.stdout is not None
        self.process.stdout.close()


@pytest.fixture
def watch(api_server: ApiServer) -> Iterator[Callable[..., WatchProcess]]:
    started: list[WatchProcess] = []

    def start(*arguments: str) -> WatchProcess:
        started.append(WatchProcess(api_server.url, *arguments))
        return started[-1]

    yield start
    for process in started:
        process.close()


def test_watch_reconnects_after_the_controller_restarts(
    api_server: ApiServer, watch: Callable[..., WatchProcess]
) -> None:
    watcher = watch()
    watcher.expect(samples.healthy().summary)
    api_server.publish("event", api_server.record_event("pi-1", "the overlay is down"))
    watcher.expect("pi-1 link: the overlay is down")
    api_server.publish("ledger", api_server.record_decision(PAIR))
    watcher.expect(f"vagus: failover {PAIR}: the overlay is down (done)")
    api_server.stop()
    watcher.expect("trying again")
    api_server.record_event("pi-1", "while nobody was there")
    api_server.start()
    watcher.expect("while nobody was there")
    api_server.publish("fleet", samples.troubled())
    watcher.expect(samples.troubled().summary)
    watcher.process.send_signal(signal.SIGINT)
    assert watcher.process.wait(10) != 0
    assert watcher.process.stdout is not None
    assert "Traceback" not in watcher.process.stdout.read()


def test_watch_survives_a_unicode_line_separator(api_server: ApiServer, watch: Callable[..., WatchProcess]) -> None:
    watcher = watch()
    watcher.expect(samples.healthy().summary)
    api_server.publish("event", api_server.record_event("pi-1", "new disk\u2028back at noon"))
    watcher.expect("back at noon")


def test_watch_json_prints_one_message_per_line(api_server: ApiServer, watch: Callable[..., WatchProcess]) -> None:
    watcher = watch("--json")
    first = json.loads(watcher.expect('"topic":"fleet"'))
    view = msgspec.convert(first["data"], FleetView)
    nodes = [msgspec.structs.replace(item, drawn_s=0.0) for item in view.nodes]
    pairs = [msgspec.structs.replace(item, drawn_s=0.0) for item in view.pairs]
    assert msgspec.structs.replace(view, nodes=tuple(nodes), pairs=tuple(pairs)) == api_server.operator.view
    api_server.publish("event", api_server.record_event("pi-1", "news"))
    assert json.loads(watcher.expect('"topic":"event"'))["data"]["text"] == "news"


def test_watch_exits_at_once_on_bad_token_or_unreachable_controller(ctl: CtlRunner) -> None:
    assert wording.UNKNOWN_TOKEN in assert_ctl_error(ctl("watch", VAGUS_TOKEN="another-token-altogether"), 4)
    assert "cannot be reached" in assert_ctl_error(ctl("watch", VAGUS_URL="http://127.0.0.1:1"), 3)
