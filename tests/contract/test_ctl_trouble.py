"""Tests `vagusctl` with unwritable output, foreign servers and mistyped arguments.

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
from contract.clients import environment
from contract.fleet_samples import Running
from contract.vagusctl import PROGRAM, vagusctl
from vagus_protocol import __version__

PAIR = samples.calm().pairs[0].name
ONE, OTHER = PAIR.split("--")


def run(url: str, *arguments: str, **more: str) -> subprocess.CompletedProcess[str]:
    return vagusctl(*arguments, env=environment(url, **more))


def sentence(result: subprocess.CompletedProcess[str], code: int) -> str:
    assert (result.returncode, result.stdout) == (code, ""), result.stderr
    assert result.stderr.startswith("vagusctl: ")
    assert result.stderr.count("\n") == 1
    return result.stderr


@contextmanager
def answering(answer: bytes, *, hold: bool = False) -> Iterator[str]:
    """Yield the URL of a server that sends `answer` to one client and hangs up, unless `hold` is set."""
    with socket.create_server(("127.0.0.1", 0)) as server:

        def serve() -> None:
            with server.accept()[0] as client:
                client.recv(65536)
                client.sendall(answer)
                if hold:
                    client.recv(1)

        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        yield f"http://127.0.0.1:{server.getsockname()[1]}"
        thread.join(20)


HTML = b"Content-Type: text/html\r\nContent-Length: 14\r\n\r\n<html>Hi</html"


@pytest.mark.parametrize(
    ("answer", "code", "words"),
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
    ids=["page", "bad gateway", "failure", "redirect", "half", "half, closed", "no HTTP", "nothing"],
)
@pytest.mark.parametrize("arguments", [("status",), ("status", "--json")], ids=["words", "json"])
def test_unexpected_http_response_prints_a_one_line_error(
    arguments: tuple[str, ...], answer: bytes, code: int, words: str
) -> None:
    with answering(answer) as url:
        assert words in sentence(run(url, *arguments), code)


def test_watch_rejects_a_response_that_is_not_an_event_stream() -> None:
    with answering(b"HTTP/1.1 200 OK\r\n" + HTML) as url:
        assert " instead of an event stream" in sentence(run(url, "watch"), 1)


def test_ctrl_c_exits_quietly_while_the_server_hangs() -> None:
    with answering(b"", hold=True) as url:
        asking = subprocess.Popen(
            [PROGRAM, "status"], env=environment(url), stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        )
        with pytest.raises(subprocess.TimeoutExpired):
            asking.wait(4)
        asking.send_signal(signal.SIGINT)
        said = asking.communicate(timeout=20)
    assert (asking.returncode, said[0].strip(), said[1].strip()) == (130, "", "")


def test_full_or_closed_output_causes_no_traceback(running: Running) -> None:
    def shell(line: str) -> tuple[int, str]:
        result = subprocess.run(
            ["bash", "-c", line], env=environment(running.url), capture_output=True, text=True, timeout=60, check=False
        )
        return result.returncode, result.stderr

    full = (1, "vagusctl: cannot write the output: No space left on device\n")
    assert shell(f"{PROGRAM} status >/dev/full") == full
    assert shell(f"{PROGRAM} --help >/dev/full") == full
    assert shell(f"{PROGRAM} nodes --json >&-") == (0, "")
    assert shell(f"{PROGRAM} fly 2>&-") == (2, "")
    assert shell(f"{PROGRAM} nodes | true") == (0, "")


def test_version_flag_and_short_help_flag_work() -> None:
    asked = run("", "--version")
    assert (asked.returncode, asked.stdout) == (0, f"vagusctl {__version__}\n")
    whole = run("", "-h", COLUMNS="80")
    assert whole.returncode == 0
    assert "Exit status: 0 success" in whole.stdout
    for command in (["status"], ["pause"], ["notify"], ["notify", "test"]):
        short = run("", *command, "-h")
        assert short.returncode == 0
        assert short.stdout == run("", *command, "--help").stdout


# --- Mistyped arguments ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("written", [f"{OTHER}--{ONE}", f"{ONE} ↔ {OTHER}", f"{OTHER} {ONE}", f"{ONE}<->{OTHER}"])
def test_pair_name_is_accepted_in_any_order_and_notation(running: Running, written: str) -> None:
    running.event(f"{PAIR}/overlay", "the overlay is down")
    assert run(running.url, "failback", written).returncode == 0
    assert run(running.url, "switchover", written, "--to", "backup").returncode == 0
    assert [asked[:2] for asked in running.operator.asked] == [("failback", PAIR), ("switchover", PAIR)]
    assert json.loads(run(running.url, "why", written, "--json").stdout)["subject"] == PAIR
    assert "the overlay is down" in run(running.url, "events", f"{written}/overlay").stdout


def test_two_node_arguments_are_treated_as_one_pair(running: Running) -> None:
    assert run(running.url, "switchover", OTHER, ONE, "--to", "backup").returncode == 0
    assert running.operator.asked[0][:2] == ("switchover", PAIR)


@pytest.mark.parametrize(
    ("arguments", "code", "words"),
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
        (("failback", ONE), 1, f"{ONE} is a node, not a pair; write a pair as "),
        (("failback", f"{ONE}--{ONE}"), 1, "no pair"),
        (("notify", "test", ""), 1, "channel: must not be empty"),
    ],
)
def test_invalid_values_print_an_error_and_change_nothing(
    running: Running, arguments: tuple[str, ...], code: int, words: str
) -> None:
    assert words in sentence(run(running.url, *arguments), code)
    assert running.operator.asked == []


@pytest.mark.parametrize("program", ["vagus-agent", "vagus-controller"])
def test_daemon_commands_handle_full_or_closed_output(program: str) -> None:
    def shell(line: str) -> tuple[int, str]:
        command = str(Path(PROGRAM).with_name(program))
        result = subprocess.run(
            ["bash", "-c", f"{command} {line}"], capture_output=True, text=True, timeout=60, check=False
        )
        return result.returncode, result.stderr

    for line in ("--help", "--version", "example"):
        assert shell(f"{line} >/dev/full") == (1, f"{program}: cannot write the output: No space left on device\n")
        assert shell(f"{line} >&-") == (0, "")
        assert shell(f"{line} | true") == (0, "")
