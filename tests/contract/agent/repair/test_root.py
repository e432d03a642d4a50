"""Tests the root program's files and its check of the line. tests/ansible runs the whole program."""

from __future__ import annotations

import asyncio
import base64
import json
import socket
import ssl
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path

import pytest

from support.in_event_loop import in_event_loop
from vagus_agent.repair.attempts import WINDOW_S, RestartAttempts
from vagus_agent.repair.decision import SavedLogin
from vagus_agent.repair.root import line
from vagus_agent.repair.root.attempts_file import AttemptsFile
from vagus_agent.repair.root.errors import CannotCheck
from vagus_agent.repair.root.state_file import find_state_file, read_login

SOCKET = "/var/run/tailscale/tailscaled.sock"


def test_only_one_of_many_concurrent_requests_gets_an_attempt(tmp_path: Path) -> None:
    with ThreadPoolExecutor(8) as pool:
        assert sum(pool.map(lambda _: AttemptsFile(tmp_path).spend(), range(8))) == 1
    assert AttemptsFile(tmp_path).read().left == 1


@pytest.mark.parametrize("content", [b"", b"\0" * 64, b"{}", b'{"boot": "", "uptime_s": 0, "ages_s": [-1e9]}'])
def test_corrupt_file_blocks_restarts_for_six_hours(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "attempts.json").write_bytes(content)
    assert not AttemptsFile(tmp_path).spend()
    saved = RestartAttempts(**json.loads((tmp_path / "attempts.json").read_text()))
    assert saved.at(saved.boot, saved.uptime_s + WINDOW_S + 1).left == 2


def test_attempts_survive_a_reboot(tmp_path: Path) -> None:
    (tmp_path / "attempts.json").write_text('{"boot": "earlier", "uptime_s": -1e9, "ages_s": [900, 300], "new": 1}')
    assert AttemptsFile(tmp_path).read().ages_s == (900, 300)


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ([], "/var/lib/tailscale/tailscaled.state"),
        (["--state=/a/b", "--statedir=/c", f"--socket={SOCKET}"], "/a/b"),
        (["-statedir", "/c"], "/c/tailscaled.state"),
        (["--state=/a/b", "--state", "mem:"], "mem:"),
    ],
)
def test_state_file_comes_from_the_command_line(options: list[str], expected: str) -> None:
    assert find_state_file(["/usr/sbin/tailscaled", *options], SOCKET) == Path(expected)


@pytest.mark.parametrize("command", [[], ["/bin/sh", "start"], ["tailscaled", "--socket=/run/second.sock"]])
def test_unit_that_runs_another_process_is_not_trusted(command: list[str]) -> None:
    with pytest.raises(CannotCheck):
        find_state_file(command, SOCKET)


def state(prefs: dict[str, object], **more: str) -> str:
    entries = {"_machinekey": "key", "_current-profile": "profile-1", "profile-1": json.dumps(prefs), **more}
    return json.dumps({key: base64.b64encode(value.encode()).decode() for key, value in entries.items()})


PREFS: dict[str, object] = {"WantRunning": True, "LoggedOut": False, "ControlURL": "http://hs", "RunSSH": False}


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        (state(PREFS), SavedLogin(is_logged_in=True, wants_running=True, control_url="http://hs")),
        (
            state(PREFS, **{"_serve/1": '{"TCP": {"443": {}}}'}),
            SavedLogin(is_logged_in=True, wants_running=True, control_url="http://hs", has_own_servers=True),
        ),
        (state(PREFS, **{"_current-profile": ""}), SavedLogin(is_logged_in=False)),
        (state({"Renamed": True}), None),
        ('{"key": "AAAA", "nonce": "AAAA", "data": "AAAA"}', None),
        ("", None),
    ],
)
def test_login_is_read_only_from_a_known_format(tmp_path: Path, content: str, expected: SavedLogin | None) -> None:
    (tmp_path / "state").write_text(content)
    assert read_login(tmp_path / "state") == expected


@pytest.mark.parametrize(
    ("response", "works"),
    [
        (b'HTTP/1.1 200 OK\r\n\r\n{"publicKey":"mkey:00"}', True),
        (b"HTTP/1.1 200 OK\r\n\r\n<h1>Hotel login</h1>", False),
        (b"HTTP/1.1 502 Bad Gateway\r\n\r\n", False),
        (b"", False),
    ],
)
@in_event_loop
async def test_line_is_up_only_if_the_coordination_server_sends_its_key(response: bytes, works: bool) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(response)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        error = await line.reach_coordination_server(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}")
    assert (error == "") is works


@pytest.mark.parametrize("is_trusted", [True, False])
def test_coordination_server_needs_a_trusted_certificate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_trusted: bool
) -> None:
    pem = tmp_path / "server.pem"
    options = "-x509 -nodes -newkey ed25519 -subj /CN=test -addext subjectAltName=IP:127.0.0.1"
    subprocess.run(["openssl", "req", *options.split(), "-keyout", pem, "-out", pem], check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pem)
    if is_trusted:
        monkeypatch.setenv("SSL_CERT_FILE", str(pem))

    def serve_once() -> None:
        with suppress(OSError), context.wrap_socket(listener.accept()[0], server_side=True) as client:
            client.recv(4096)
            client.sendall(b'HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n"mkey:00"')

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as pool:
        listener.settimeout(60)
        pool.submit(serve_once)
        error = asyncio.run(line.reach_coordination_server(f"https://127.0.0.1:{listener.getsockname()[1]}"))
    assert (error == "") is is_trusted, error


def test_name_servers_leave_out_the_tailnet(tmp_path: Path) -> None:
    (tmp_path / "etc").mkdir()
    (tmp_path / "etc/resolv.conf").write_text("nameserver 100.100.100.100\nnameserver\n\nnameserver nonsense\n")
    (tmp_path / "etc/resolv.pre-tailscale-backup.conf").write_text("search lan\nnameserver 192.0.2.1\n")
    assert line.name_servers(tmp_path) == [ip_address("192.0.2.1")]
