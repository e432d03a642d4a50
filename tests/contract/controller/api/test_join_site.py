"""Tests the HTTPS server through which new machines join the fleet, using real TLS and curl.

A join line is the one-time install command that an operator runs on a new machine.
"""

from __future__ import annotations

import asyncio
import io
import json
import os
import re
import shlex
import socket
import ssl
import subprocess
import tarfile
import threading
import tomllib
import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from http.client import HTTPResponse, IncompleteRead
from ipaddress import ip_network
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from contract.idle_clients import idle_clients, is_closed
from sim.engine.engine_harness import KEY, ControllerHarness
from vagus_controller.api import join_site
from vagus_controller.api.join_site import MAX_DOWNLOADS_PER_ADDRESS, serve_joining
from vagus_controller.config import Config, HttpConfig, JoinConfig, MqttConfig
from vagus_controller.joining import provision
from vagus_controller.joining.joiner import _SCRIPT, FleetHooks, Joiner
from vagus_controller.joining.membership import FleetMembership
from vagus_controller.joining.progress import JoinProgress
from vagus_controller.joining.registry import LINE_LIFETIME_S
from vagus_controller.models.records import Refused
from vagus_controller.upgrade.orders import Upgrades
from vagus_install import authority
from vagus_install import line as join_script
from vagus_install.machine import InstallError
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until
from vagus_lab.ports import free_port, is_listening
from vagus_protocol.messages import Card, Member
from vagus_protocol.signing import node_key, seal_card
from vagus_protocol.upgrades import download_token

MACHINE, OTHER = ("1" * 64, "2" * 64)


class JoinServer:
    """A controller's join server. Tests set its clock through `now`; `ledger` collects the actions that it records."""

    def __init__(self, directory: Path) -> None:
        self.now = 1000.0
        self.ledger: list[tuple[str, ...]] = []
        (directory / "release/wheels").mkdir(parents=True)
        (directory / "release/release.json").write_text('{"version": "9.9"}')
        (directory / "release/SHA256SUMS").write_text("00  wheels/a.whl\n")
        (directory / "release/wheels/a.whl").write_bytes(b"wheel" * 200_000)
        (directory / "secret").write_text("not for nodes")
        self.join = JoinConfig(
            address="127.0.0.1",
            host="127.0.0.1",
            port=free_port(),
            service_networks=(ip_network("10.99.0.0/24"),),
            backup_networks=(ip_network("10.88.0.0/24"),),
            certificate_file=str(directory / "controller/join.pem"),
            release=str(directory / "release"),
        )
        self.config = Config(
            fleet="home",
            name="brain",
            fleet_key_file=str(directory / "controller/fleet.key"),
            mqtt=MqttConfig(
                brokers=(),
                username="controller",
                password_file=str(directory / "controller/mqtt-password"),
                ca_file=str(directory / "ca.pem"),
            ),
            http=HttpConfig(token_file=str(directory / "state/token")),
            join=self.join,
        )
        (directory / "state").mkdir()
        provision.provision(self.config, directory, (), lambda _text: None)
        surroundings = FleetHooks(lambda: {"brain"}, set, lambda *_: JoinProgress(heard=True, others=2))
        self.joiner = Joiner(
            self.config, b"k" * 32, surroundings, lambda: self.now, lambda *entry: self.ledger.append(entry)
        )
        self.upgrades = Upgrades(directory / "release", b"k" * 32, lambda: {"tokyo"})

    def create_line(self, name: str) -> str:
        return self.joiner.add(name, "", "", again=False, who="ann").line

    def start(self) -> None:
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()
        until(lambda: is_listening(self.join.port), "the site answers")

    def _run(self) -> None:
        self._task = self._loop.create_task(serve_joining(self.joiner, self.join, self.upgrades))
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._wait())

    async def _wait(self) -> None:
        await asyncio.wait([self._task])

    def stop(self) -> None:
        self._loop.call_soon_threadsafe(self._task.cancel)
        self._thread.join(DEFAULT_TIMEOUT_S)
        assert not self._thread.is_alive()


@pytest.fixture
def join_server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[JoinServer]:
    monkeypatch.setattr(provision, "_owners", lambda *names: dict.fromkeys(names, (os.geteuid(), os.getegid())))
    server = JoinServer(tmp_path)
    server.start()
    yield server
    server.stop()


def curl(line: str, path: str = "", *options: str) -> tuple[int, bytes]:
    """Run the curl command that a new node would run, without a shell, and with `path` appended to its URL."""
    *command, url = shlex.split(line.removeprefix("(").partition(" || ")[0])
    result = subprocess.run(
        [*command, *options, "--path-as-is", url + path], capture_output=True, timeout=30, check=False
    )
    return result.returncode, result.stdout


def claim(line: str, machine: str, **extra: Any) -> tuple[int, bytes]:
    body = json.dumps({"claimant": machine, "tailscale": True, **extra})
    status, output = curl(line.replace("-fsSk", "-sSk"), "/claim", "--data", body, "-w", "%{stderr}%{http_code}")
    assert status == 0
    return (200 if output[257:262] == b"ustar" else 409), output


@pytest.mark.parametrize(
    ("tls", "sent"),
    [
        (False, b""),
        (False, b"\x16\x03\x01\x02\x00"),
        (True, b""),
        (True, b"POST /x/claim HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n{"),
    ],
    ids=["no handshake", "half a handshake", "no request", "half a request"],
)
def test_idle_clients_do_not_block_a_new_node(join_server: JoinServer, tls: bool, sent: bytes) -> None:
    with idle_clients(join_server.join.port, 150, sent, tls=tls) as idle:
        assert curl(join_server.create_line("pi"), "/release/wheels/a.whl") == (0, b"wheel" * 200_000)
        until(lambda: sum(map(is_closed, idle)) >= 50, "the server holds no more than its limit")


def slow_download(join_server: JoinServer, path: str) -> HTTPResponse:
    """Request a file and read only the response headers. A small receive buffer keeps the body on the server."""
    tls = ssl.create_default_context(cafile=join_server.config.mqtt.ca_file)
    with tls.wrap_socket(socket.socket(), server_hostname="127.0.0.1") as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
        client.settimeout(DEFAULT_TIMEOUT_S)
        client.connect(("127.0.0.1", join_server.join.port))
        client.sendall(f"GET {path} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
        response = HTTPResponse(client)
    response.begin()
    assert response.status == 200
    return response


def wheel_path(join_server: JoinServer, route: str) -> str:
    if route == "upgrade":
        return f"/upgrade/tokyo/{download_token(node_key(b'k' * 32, 'tokyo'))}/wheels/a.whl"
    return f"/{join_server.create_line('pi').partition(' || ')[0].rpartition('/')[2]}/release/wheels/a.whl"


@pytest.mark.parametrize("route", ["line", "upgrade"])
def test_slow_downloads_do_not_hold_the_file_in_memory(join_server: JoinServer, route: str) -> None:
    clients, content = MAX_DOWNLOADS_PER_ADDRESS, os.urandom(7 << 20)
    wheel, path = Path(join_server.join.release, "wheels/a.whl"), wheel_path(join_server, route)
    wheel.write_bytes(content)

    def open_copies() -> int:
        count = 0
        for fd in Path("/proc/self/fd").iterdir():
            # The server closes descriptors while this loop runs.
            with suppress(FileNotFoundError):
                count += fd.readlink() == wheel.resolve()
        return count

    with ExitStack() as stack:
        tracemalloc.start()
        stack.callback(tracemalloc.stop)
        responses = [stack.enter_context(slow_download(join_server, path)) for _ in range(clients)]
        # While one client reads everything, the server has time to fill the buffers of all others.
        for start in range(0, len(content), 1 << 16):
            assert responses[-1].read(1 << 16) == content[start : start + (1 << 16)]
        assert tracemalloc.get_traced_memory()[1] < clients << 20
    until(lambda: open_copies() == 0, "abandoned downloads close their files")


def download_as_new_machine(
    join_server: JoinServer, path: str, monkeypatch: pytest.MonkeyPatch, pause: Callable[[float], object]
) -> bytes:
    url = f"https://127.0.0.1:{join_server.join.port}/{path.split('/')[1]}"
    monkeypatch.setattr(
        join_script, "PARAMETERS", {"url": url, "ca": Path(join_server.config.mqtt.ca_file).read_text()}
    )
    monkeypatch.setattr(join_script, "time", SimpleNamespace(sleep=pause))
    return join_script.request("release/wheels/a.whl")


def test_new_machine_waits_until_the_running_download_has_finished(
    join_server: JoinServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    size, path, received = 1 << 24, wheel_path(join_server, "line"), []
    os.truncate(Path(join_server.join.release, "wheels/a.whl"), size)
    monkeypatch.setattr(join_site, "MAX_DOWNLOADS_PER_ADDRESS", 1)
    with slow_download(join_server, path) as running:
        content = download_as_new_machine(
            join_server, path, monkeypatch, lambda _: received.append(len(running.read()))
        )
    assert len(content) == sum(received) == size


def test_broken_download_is_retried_and_then_ends_with_advice(
    join_server: JoinServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The server learns the size of a file that is open only for writing, and then fails to read it.
    monkeypatch.setattr(join_site, "_open", lambda file: file.open("ab", buffering=0))
    pauses: list[float] = []
    with pytest.raises(InstallError, match="run the same line again"):
        download_as_new_machine(join_server, wheel_path(join_server, "line"), monkeypatch, pauses.append)
    assert len(pauses) == 4


def test_download_is_aborted_if_the_file_shrinks_while_it_is_being_sent(join_server: JoinServer) -> None:
    wheel = Path(join_server.join.release, "wheels/a.whl")
    os.truncate(wheel, 1 << 26)
    with slow_download(join_server, wheel_path(join_server, "line")) as response:
        os.truncate(wheel, 0)
        with pytest.raises(IncompleteRead):
            response.read()


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        # From Python 3.14 on, the stack has room for this depth.
        (b'{"x":' + b"[" * 16000, b"invalid join request: .*(nested too deeply|truncated)"),
        (b'{"claimant":"\xff"}', b"the request body is not valid UTF-8 at byte 14"),
    ],
    ids=["deep", "not UTF-8"],
)
def test_malformed_join_request_is_refused_with_status_400(
    join_server: JoinServer, tmp_path: Path, body: bytes, reason: bytes
) -> None:
    (tmp_path / "body").write_bytes(body)
    line = join_server.create_line("tokyo").replace("-fsSk", "-sSk")
    output = curl(line, "/claim", "--data-binary", f"@{tmp_path}/body", "-w", " %{http_code}")[1]
    assert re.fullmatch(b"%s.* 400" % reason, output)


@pytest.mark.parametrize("manifest", ['{"x":' + "[" * 100_000, "{}", "[", "[]"], ids=["deep", "empty", "cut", "list"])
def test_corrupt_release_manifest_gives_an_error_that_names_the_file(join_server: JoinServer, manifest: str) -> None:
    Path(join_server.join.release, "release.json").write_text(manifest)
    assert b"release.json on the controller is corrupt" in curl(join_server.create_line("tokyo"))[1]
    assert join_server.upgrades.offer().version == ""


def test_join_command_downloads_script_only_if_the_server_key_matches(join_server: JoinServer) -> None:
    line = join_server.create_line("tokyo")
    status, script = curl(line)
    assert status == 0
    assert subprocess.run(["sh", "-n"], input=script, check=False).returncode == 0
    assert b'"node": "tokyo"' in script
    pin = line.partition("sha256//")[2][:43]
    assert curl(line.replace(pin, "A" * 43))[0] == 90, "curl's own number for another key"


def test_expired_install_command_downloads_a_script_that_prints_the_error(join_server: JoinServer) -> None:
    line = join_server.create_line("tokyo")
    join_server.now += LINE_LIFETIME_S
    result = subprocess.run(["sh"], input=curl(line)[1], capture_output=True, check=False)
    assert result.returncode == 1
    assert result.stderr.startswith(b"vagus: nothing was changed: this line has expired: it is valid for an hour; ")


def test_script_finds_the_python_of_the_system_behind_an_unsuitable_one(tmp_path: Path) -> None:
    (tmp_path / "python3").symlink_to("/bin/false")
    script = _SCRIPT.format(program="import sys; print(sys.executable)")
    result = subprocess.run(
        ["/bin/sh"], input=script, env={"PATH": str(tmp_path)}, capture_output=True, text=True, check=False
    )
    assert result.stdout == "/usr/bin/python3\n"


def test_install_command_fails_when_the_controller_is_unreachable(join_server: JoinServer) -> None:
    line = join_server.create_line("tokyo")
    join_server.stop()
    result = subprocess.run(line.replace("sudo ", ""), shell=True, capture_output=True, check=False)
    assert (result.returncode, result.stdout) == (1, b"")
    assert b"curl: (7)" in result.stderr
    assert "--connect-timeout" in line, "a firewall that drops packets would keep the owner waiting for minutes"
    assert re.search(
        rb"port (\d+) .*\nCheck that the controller runs, and that all firewalls allow TCP \1\.\n", result.stderr
    )
    join_server.start()


@pytest.mark.parametrize(
    ("old", "new", "last_words"),
    [(r"sha256//[^']*", f"sha256//{'A' * 43}=", b"Create a new join line."), ("curl", "no-curl", b"not found")],
)
def test_install_command_blames_no_firewall_for_other_errors(
    join_server: JoinServer, old: str, new: str, last_words: bytes
) -> None:
    line = re.sub(old, new, join_server.create_line("tokyo").replace("sudo ", ""))
    result = subprocess.run(line, shell=True, capture_output=True, check=False)
    assert (result.returncode, result.stdout) == (1, b"")
    assert result.stderr.rstrip().endswith(last_words)


def test_join_server_serves_only_release_files_and_requires_a_valid_secret(join_server: JoinServer) -> None:
    line = join_server.create_line("tokyo")
    assert curl(line, "/release/wheels/a.whl") == (0, b"wheel" * 200_000)
    for path in ("/release/../secret", "/release/%2e%2e/secret", "/release/secret", "/release/", "/x", "/claim"):
        assert curl(line, path)[0] == 22, path
    assert curl(line[: line.index(" || ") - 5] + "AAAAA || x", "/release/wheels/a.whl")[0] == 22


def test_node_can_download_the_listed_files_of_the_previous_release(join_server: JoinServer) -> None:
    previous = Path(f"{join_server.join.release}.previous")
    (previous / "wheels").mkdir(parents=True)
    for name in ("a.whl", "old.whl", "unlisted.whl"):
        (previous / "wheels" / name).write_bytes(b"old")
    (previous / "SHA256SUMS").write_text("0  wheels/a.whl\n0  wheels/old.whl\n")
    folder = wheel_path(join_server, "upgrade").removesuffix("a.whl")
    command = f"curl -fsSk https://127.0.0.1:{join_server.join.port}{folder}"
    assert curl(command, "a.whl") == (0, b"wheel" * 200_000)
    assert curl(command, "old.whl") == (0, b"old")
    assert curl(command, "unlisted.whl")[0] == 22


def test_only_the_first_machine_to_use_a_join_secret_gets_keys_and_settings(join_server: JoinServer) -> None:
    line = join_server.create_line("tokyo")
    status, archive = claim(line, MACHINE, addresses=["127.0.0.1"])
    assert status == 200
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        files = {member.name: tar.extractfile(member) for member in tar if member.isfile()}
        settings = tomllib.loads(files["etc/vagus/agent.toml"].read().decode())  # type: ignore[union-attr]
    assert set(files) == {
        f"etc/vagus/{name}" for name in ("agent.toml", "ca.pem", "agent/keys.toml", "agent/mqtt-password")
    }
    assert (settings["node"], settings["addresses"]) == ("tokyo", ["10.99.0.1"])
    assert claim(line, MACHINE)[0] == 200
    status, error = claim(line, OTHER)
    assert status == 409
    assert b"already used by another machine" in error
    assert join_server.ledger[-1] == ("ann", "add node", "tokyo", "joined from 127.0.0.1")


def test_addresses_given_to_a_joining_node_cannot_be_claimed_by_another_node(join_server: JoinServer) -> None:
    harness = ControllerHarness()
    membership = FleetMembership(harness.engine, join_server.joiner, lambda: None)
    claim(join_server.create_line("tokyo"), MACHINE, addresses=["127.0.0.1"])
    membership.tick(harness.now)
    card = Card(v=1, fleet="test", member=Member(name="a", addresses=("10.99.0.1",), paths={}))
    harness.engine.rosters.on_card("a", seal_card(card, node_key(KEY, "a")))
    harness.run(1)
    assert [(each.claim.peer, each.claim.owner) for each in harness.engine.rosters.refusals] == [("a", "tokyo")]


def test_joined_nodes_are_remembered_after_controller_restart(join_server: JoinServer) -> None:
    line = join_server.create_line("tokyo")
    claim(line, MACHINE)
    restarted = Joiner(
        join_server.config, b"k" * 32, join_server.joiner._hooks, lambda: join_server.now, lambda *_entry: None
    )
    assert [(node.name, node.joined_at) for node in restarted.joining().nodes] == [("tokyo", 1000.0)]
    secret = line.partition(" || ")[0].rpartition("/")[2]
    assert secret not in (Path(join_server.config.http.accounts) / "nodes.json").read_text()
    assert restarted.progress(secret).heard


@pytest.mark.parametrize(("after_s", "is_rewritten"), [(3, True), (3600, False)])
def test_restart_after_a_removal_writes_the_registry_again_for_systemd(
    join_server: JoinServer, after_s: int, is_rewritten: bool
) -> None:
    claim(join_server.create_line("tokyo"), MACHINE)
    join_server.joiner.remove("tokyo", who="ann")
    join_server.now += after_s
    restarted = Joiner(
        join_server.config, b"k" * 32, join_server.joiner._hooks, lambda: join_server.now, lambda *_entry: None
    )
    file = Path(join_server.config.http.accounts) / "nodes.json"
    file.unlink()
    restarted.tick(0.0)
    restarted.tick(5.0)
    assert file.exists() is is_rewritten


def test_invalid_or_oversized_join_request_is_rejected_with_an_explanation(join_server: JoinServer) -> None:
    line = join_server.create_line("tokyo").replace("-fsSk", "-sSk")
    assert b"invalid join request" in curl(line, "/claim", "--data", "{")[1]
    assert b"is limited to" in curl(line, "/claim", "--data", "x" * 20_000)[1]


def test_install_command_cannot_be_created_without_a_release_and_join_settings(join_server: JoinServer) -> None:
    (Path(join_server.join.release) / "SHA256SUMS").unlink()
    with pytest.raises(Refused, match="there is no release for new nodes"):
        join_server.create_line("tokyo")
    without_join = replace(join_server.config, join=None)
    joiner = Joiner(without_join, b"k" * 32, join_server.joiner._hooks, lambda: join_server.now, lambda *_entry: None)
    assert not joiner.joining().possible
    with pytest.raises(Refused, match=r"controller's settings have no \[join\]"):
        joiner.add("tokyo", "", "", again=False, who="ann")


def test_broker_user_is_created_for_a_new_node_and_deleted_on_removal_or_expiry(
    join_server: JoinServer, tmp_path: Path
) -> None:
    def users() -> list[str]:
        provision.provision(join_server.config, tmp_path, (), lambda _text: None)
        return [line.partition(":")[0] for line in (tmp_path / "broker/passwords").read_text().splitlines()]

    join_server.create_line("tokyo")
    join_server.create_line("berlin")
    assert users() == ["controller", "berlin", "tokyo"]
    join_server.joiner.remove("tokyo", who="ann")
    join_server.now += LINE_LIFETIME_S
    join_server.joiner.tick(0.0)
    assert users() == ["controller"]


def test_node_list_file_is_written_again_5_and_30_seconds_after_a_change(join_server: JoinServer) -> None:
    nodes_file = Path(join_server.config.http.accounts) / "nodes.json"
    join_server.create_line("tokyo")
    written = []
    for now in range(60):
        before = nodes_file.stat().st_ino
        join_server.joiner.tick(float(now))
        if nodes_file.stat().st_ino != before:
            written.append(now)
    assert written == [5, 30]


def test_join_command_contains_the_hash_of_the_servers_public_key(join_server: JoinServer) -> None:
    show = "openssl x509 -pubkey -noout | openssl pkey -pubin -outform DER | openssl dgst -sha256 -binary | base64"
    with Path(join_server.join.certificate_file).open() as file:
        pin = subprocess.run(["sh", "-c", show], stdin=file, capture_output=True, text=True, check=True).stdout.strip()
    assert f"sha256//{pin}" in join_server.create_line("tokyo")


def test_node_with_an_unusable_wireguard_endpoint_cannot_be_added(join_server: JoinServer) -> None:
    for endpoint, expected in (
        ("192.0.2.10:", "expected HOST:PORT"),
        ("100.64.0.5:51820", "inside Tailscale's network"),
    ):
        with pytest.raises(Refused, match=expected):
            join_server.joiner.add("tokyo", "", endpoint, again=False, who="ann")
    assert join_server.joiner.names == ()


@pytest.mark.parametrize(("name", "site"), [("controller", ""), ("homeassistant", ""), ("pi", "New\u00a0York")])
def test_node_with_a_reserved_name_or_an_invalid_site_cannot_be_added(join_server: JoinServer, name, site) -> None:
    with pytest.raises(Refused):
        join_server.joiner.add(name, site, "", again=False, who="ann")


def test_server_keeps_its_public_key_when_a_new_address_requires_new_certificates(
    join_server: JoinServer, tmp_path: Path
) -> None:
    file = Path(join_server.join.certificate_file)
    pin = file.read_text().partition("\n")[0]
    provision.provision(
        replace(join_server.config, join=replace(join_server.join, address="new.example.org")), tmp_path, (), len
    )
    assert (file.read_text().partition("\n")[0], authority.certificate_hosts(file.read_text())) == (
        pin,
        ["new.example.org"],
    )
    assert {"new.example.org", "10.88.0.1"} < set(
        authority.certificate_hosts((tmp_path / "broker/certificate.pem").read_text())
    )


@pytest.mark.parametrize("encoding", ["latin-1", "utf-8-sig", "utf-16"])
def test_request_that_is_not_utf8_is_refused_and_does_not_use_up_the_line(
    join_server: JoinServer, tmp_path: Path, encoding: str
) -> None:
    line, body = join_server.create_line("tokyo"), tmp_path / "body"
    body.write_bytes(json.dumps({"claimant": OTHER, "note": "café"}, ensure_ascii=False).encode(encoding))
    lenient = line.replace("-fsSk", "-sSk")
    upgrade = re.sub(r"(https://\S+/)\S+", r"\1upgrade", lenient)
    for command, path in ((lenient, "/claim"), (upgrade, "/tokyo")):
        assert re.search(rb"UTF-8.*400$", curl(command, path, "--data-binary", f"@{body}", "-w", "%{http_code}")[1])
    assert re.search(rb"UTF-8.*400$", curl(lenient, "/release/%FF", "-w", "%{http_code}")[1])
    assert claim(line, MACHINE)[0] == 200
