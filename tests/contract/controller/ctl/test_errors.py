"""Tests `vagusctl` with unwritable output, servers that are not controllers, and mistyped arguments.

Each error must be one sentence and have the exit status that `vagusctl --help` documents.
"""

from __future__ import annotations

import json
import signal
import socket
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from browser import samples
from contract.api_harness import ApiServer
from contract.clients import ctl_environment
from contract.vagusctl import PROGRAM, vagusctl
from vagus_protocol import __version__

PAIR = samples.healthy().pairs[0].name
NODE_A, NODE_B = PAIR.split("--")


def run_ctl(url: str, *arguments: str, **extra_env: str) -> subprocess.CompletedProcess[str]:
    return vagusctl(*arguments, env=ctl_environment(url, **extra_env))


def assert_one_line_error(result: subprocess.CompletedProcess[str], code: int) -> str:
    assert (result.returncode, result.stdout) == (code, ""), result.stderr
    assert result.stderr.startswith("vagusctl: ")
    assert result.stderr.count("\n") == 1
    return result.stderr


@contextmanager
def canned_server(response: bytes, *, hold: bool = False) -> Iterator[str]:
    """Yield the URL of a server that sends `response` to one client and hangs up, unless `hold` is set."""
    with socket.create_server(("127.0.0.1", 0)) as server:

        def serve() -> None:
            try:
                client, _ = server.accept()
            except OSError:
                return  # The test has ended without connecting.
            with client:
                client.recv(65536)
                client.sendall(response)
                if hold:
                    client.recv(1)

        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        yield f"http://127.0.0.1:{server.getsockname()[1]}"
        server.shutdown(socket.SHUT_RDWR)
        thread.join(20)


HTML = b"Content-Type: text/html\r\nContent-Length: 14\r\n\r\n<html>Hi</html"


@pytest.mark.parametrize(
    ("response", "code", "expected"),
    [
        (b"HTTP/1.1 200 OK\r\n" + HTML, 1, "returned text/html instead of JSON: is this a vagus controller"),
        (
            b"HTTP/1.1 502 Bad Gateway\r\n" + HTML,
            3,
            "returned 502 Bad Gateway: the controller behind it is down or not responding",
        ),
        (b"HTTP/1.1 500 Oh\r\n" + HTML, 1, "returned 500 Oh: is this a vagus controller"),
        (
            b"HTTP/1.1 302 Found\r\nLocation: https://sso.example.org/\r\n\r\n",
            1,
            "redirects to https://sso.example.org/",
        ),
        (
            b'HTTP/1.1 200 OK\r\nContent-Length: 900\r\n\r\n{"fleet": "ho',
            3,
            "closed the connection during the response",
        ),
        (b'HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n{"fleet": "ho', 1, " instead of JSON"),
        (b"SSH-2.0-OpenSSH_9.2\r\n", 3, "closed the connection during the response"),
        (b"", 3, "closed the connection during the response"),
    ],
    ids=["page", "bad gateway", "failure", "redirect", "truncated", "cut short", "not HTTP", "empty"],
)
@pytest.mark.parametrize("arguments", [("status",), ("status", "--json")], ids=["text", "json"])
def test_unexpected_http_response_prints_a_one_line_error(
    arguments: tuple[str, ...], response: bytes, code: int, expected: str
) -> None:
    with canned_server(response) as url:
        assert expected in assert_one_line_error(run_ctl(url, *arguments), code)


def test_watch_rejects_a_response_that_is_not_an_event_stream() -> None:
    with canned_server(b"HTTP/1.1 200 OK\r\n" + HTML) as url:
        assert " instead of an event stream" in assert_one_line_error(run_ctl(url, "watch"), 1)


def test_ctrl_c_exits_quietly_while_the_server_hangs() -> None:
    with canned_server(b"", hold=True) as url:
        process = subprocess.Popen(
            [PROGRAM, "status"], env=ctl_environment(url), stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        )
        with pytest.raises(subprocess.TimeoutExpired):
            process.wait(4)
        process.send_signal(signal.SIGINT)
        output = process.communicate(timeout=20)
    assert (process.returncode, output[0].strip(), output[1].strip()) == (130, "", "")


def test_output_to_a_full_disk_or_a_closed_pipe_causes_no_traceback(api_server: ApiServer) -> None:
    def shell(line: str) -> tuple[int, str]:
        result = subprocess.run(
            ["bash", "-c", line],
            env=ctl_environment(api_server.url),
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        return result.returncode, result.stderr

    full = (1, "vagusctl: cannot write the output: No space left on device\n")
    assert shell(f"{PROGRAM} status >/dev/full") == full
    assert shell(f"{PROGRAM} --help >/dev/full") == full
    assert shell(f"{PROGRAM} nodes --json >&-") == (0, "")
    assert shell(f"{PROGRAM} fly 2>&-") == (2, "")
    assert shell(f"{PROGRAM} nodes | true") == (0, "")


def test_version_flag_and_short_help_flag_work() -> None:
    version = run_ctl("", "--version")
    assert (version.returncode, version.stdout) == (0, f"vagusctl {__version__}\n")
    full_help = run_ctl("", "-h", COLUMNS="80")
    assert full_help.returncode == 0
    assert "Exit status: 0 success" in full_help.stdout
    for command in (["status"], ["pause"], ["notify"], ["notify", "test"]):
        short = run_ctl("", *command, "-h")
        assert short.returncode == 0
        assert short.stdout == run_ctl("", *command, "--help").stdout


# --- Mistyped arguments ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "spelling", [f"{NODE_B}--{NODE_A}", f"{NODE_A} ↔ {NODE_B}", f"{NODE_B} {NODE_A}", f"{NODE_A}<->{NODE_B}"]
)
def test_pair_name_is_accepted_in_any_order_and_notation(api_server: ApiServer, spelling: str) -> None:
    api_server.record_event(f"{PAIR}/overlay", "the overlay is down")
    assert run_ctl(api_server.url, "failback", spelling).returncode == 0
    assert run_ctl(api_server.url, "switchover", spelling, "--to", "backup").returncode == 0
    assert [call[:2] for call in api_server.operator.calls] == [("failback", PAIR), ("switchover", PAIR)]
    assert json.loads(run_ctl(api_server.url, "why", spelling, "--json").stdout)["subject"] == PAIR
    assert "The overlay is down" in run_ctl(api_server.url, "events", f"{spelling}/overlay").stdout


def test_two_node_arguments_are_treated_as_one_pair(api_server: ApiServer) -> None:
    assert run_ctl(api_server.url, "switchover", NODE_B, NODE_A, "--to", "backup").returncode == 0
    assert api_server.operator.calls[0][:2] == ("switchover", PAIR)


@pytest.mark.parametrize(
    ("arguments", "code", "expected"),
    [
        (("pause", "--fleet", "--for", "1000d"), 2, "a duration of 1 s to 30 days, not '1000d'"),
        (("pause", "--fleet", "--for", "0s"), 2, "a duration of 1 s to 30 days, not '0s'"),
        (("pause", "--fleet", "--for", "-5m"), 2, "a duration such as 45s, 30m, 2h, 1d or 1h30m, not '-5m'"),
        (("pause", "--fleet", "--for", ""), 2, "a duration such as 45s, 30m, 2h, 1d or 1h30m, not ''"),
        (("pause", "--fleet", "--for", "٣m"), 2, "a duration such as"),
        (
            ("pause", "--fleet", "--for", "5m", "--reason", "x" * 1001),
            2,
            "'--reason': too long: 1001 characters, the limit is 1000",
        ),
        (("pause", "--node", "osaka", "--for", "5m"), 1, "no node 'osaka'; did you mean pi-osaka?"),
        (("note", "12", "x" * 90_000), 2, "'TEXT': too long: 90000 characters, the limit is 1000"),
        (("events", ""), 2, "'SUBJECT': must not be empty"),
        (("switchover", "", "--to", "backup"), 1, "pair: must not be empty"),
        (("switchover", PAIR, "--to", "ü b"), 1, 'path: "ü b" is not a valid name: use 1 to 63 characters from a-z'),
        (("failback", NODE_A), 1, f"{NODE_A} is a node, not a pair; write a pair as "),
        (("failback", f"{NODE_A}--{NODE_A}"), 1, "no pair"),
        (("notify", "test", ""), 1, "channel: must not be empty"),
    ],
)
def test_invalid_values_print_an_error_and_change_nothing(
    api_server: ApiServer, arguments: tuple[str, ...], code: int, expected: str
) -> None:
    assert expected in assert_one_line_error(run_ctl(api_server.url, *arguments), code)
    assert api_server.operator.calls == []


@pytest.mark.parametrize("program", ["vagus-agent", "vagus-controller"])
def test_agent_and_controller_commands_cope_with_unwritable_output(program: str) -> None:
    def shell(line: str) -> tuple[int, str]:
        # Keep stdout buffered, as it is by default. With PYTHONUNBUFFERED, the write fails inside argparse, and newer
        # versions of Python ignore that error.
        command = f"PYTHONUNBUFFERED= {Path(PROGRAM).with_name(program)}"
        result = subprocess.run(
            ["bash", "-c", f"{command} {line}"], capture_output=True, text=True, timeout=60, check=False
        )
        return result.returncode, result.stderr

    for line in ("--help", "--version", "example"):
        assert shell(f"{line} >/dev/full") == (1, f"{program}: cannot write the output: No space left on device\n")
        assert shell(f"{line} >&-") == (0, "")
        assert shell(f"{line} | true") == (0, "")
