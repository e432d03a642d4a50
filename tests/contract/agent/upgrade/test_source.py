"""Tests how a node fetches releases, and requests to install them, from its controller over real TLS."""

from __future__ import annotations

import asyncio
import hashlib
import subprocess
import threading
import time
from types import SimpleNamespace

import pytest

from vagus_agent.upgrade import UpgradeError, remote
from vagus_agent.upgrade.installation import Installation
from vagus_agent.upgrade.source import ReleaseSource, parse_address
from vagus_controller.api.join_site import serve_joining
from vagus_controller.config import JoinConfig
from vagus_controller.upgrade.orders import Upgrades
from vagus_lab.polling import DEFAULT_TIMEOUT_S, until
from vagus_lab.ports import free_port, is_listening
from vagus_protocol.signing import node_key, probe_key
from vagus_protocol.upgrades import WAIT_S, Order, State, UpgradeAnswer

KEY = b"k" * 32
ORDER = Order(id="1", action="upgrade")
SETTINGS = """
fleet = "home"
node = "{node}"
addresses = ["10.99.0.1"]
keys_file = "{folder}/keys.toml"
[[paths]]
name = "backup"
interface = "wg-vagus"
networks = ["10.88.0.0/24"]
[mqtt]
ca_file = "{authority}"
[[mqtt.brokers]]
host = "127.0.0.1"
tls = true
"""


def create_certificate(file):
    key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "-")
    result = subprocess.run(["openssl", "req", "-x509", *key, "-subj", "/CN=austin"], capture_output=True, check=True)
    file.write_bytes(result.stdout)
    return file


class UpgradeServer:
    def __init__(self, folder):
        self.folder, self.port = folder, free_port()
        (folder / "release").mkdir()
        (folder / "release/release.json").write_text('{"version": "9.9"}')
        (folder / "release/SHA256SUMS").write_text("00  release.json\n")
        self.authority = create_certificate(folder / "join.pem")
        self.upgrades = Upgrades(folder / "release", KEY, lambda: {"tokyo", "berlin"})
        self.sources = []
        self.stop = threading.Event()

    def source(self, node="tokyo", key_of="", authority=None):
        keys = self.folder / "keys.toml"
        keys.write_text(f'node = "{node_key(KEY, key_of or node).hex()}"\nprobe = "{probe_key(KEY).hex()}"\n')
        keys.chmod(0o600)
        text = SETTINGS.format(node=node, folder=self.folder, authority=authority or self.authority)
        (self.folder / "agent.toml").write_text(text)
        self.sources.append(ReleaseSource(self.folder / "agent.toml", f"127.0.0.1:{self.port}"))
        return self.sources[-1]

    def present(self, after_s):
        return [node.name for node in self.upgrades.view(self.upgrades.offer(), time.monotonic() + after_s).nodes]


@pytest.fixture
def upgrade_server(tmp_path):
    site = UpgradeServer(tmp_path)
    listener = {"host": "127.0.0.1", "port": site.port, "certificate_file": str(site.authority)}
    join = JoinConfig(address="austin", service_networks=(), backup_networks=(), **listener)

    async def serve():
        task = asyncio.ensure_future(serve_joining(None, join, site.upgrades))
        await asyncio.to_thread(site.stop.wait)
        task.cancel()
        await asyncio.wait([task])

    thread = threading.Thread(target=lambda: asyncio.run(serve()), daemon=True)
    thread.start()
    until(lambda: is_listening(site.port), "the site answers")
    yield site
    for source in site.sources:
        source.close()
    site.stop.set()
    thread.join(DEFAULT_TIMEOUT_S)


def test_node_can_fetch_only_verified_files_of_the_release_that_the_controller_offers(upgrade_server):
    source = upgrade_server.source()
    offer = source.query()
    assert (offer.version, source.fetch("SHA256SUMS", offer.digest)) == ("9.9", b"00  release.json\n")
    with pytest.raises(UpgradeError, match="damaged"):
        source.fetch("release.json", "00")
    with pytest.raises(UpgradeError, match="has no file"):
        source.fetch("../join.pem", hashlib.sha256(upgrade_server.authority.read_bytes()).hexdigest())


def test_only_the_node_that_should_upgrade_receives_the_upgrade_request(upgrade_server):
    tokyo, berlin = upgrade_server.source(), upgrade_server.source("berlin")
    assert tokyo.query(State()).order is None
    upgrade_server.upgrades.order("tokyo", ORDER, "ann", time.monotonic())
    assert [tokyo.query(State()).order, tokyo.query().order, berlin.query(State()).order] == [ORDER, None, None]


def test_an_idle_node_waits_until_it_has_an_order_or_the_controller_stops(upgrade_server):
    tokyo, berlin = upgrade_server.source(), upgrade_server.source("berlin")
    assert [source.query(State()).may_wait for source in (tokyo, berlin)] == [True, True]
    assert not tokyo.wait(0.1)
    upgrade_server.upgrades.order("tokyo", ORDER, "ann", time.monotonic())
    assert (tokyo.wait(DEFAULT_TIMEOUT_S), berlin.wait(0)) == (True, False)
    answer = tokyo.query(State())
    assert (answer.order, answer.may_wait) == (ORDER, False)
    upgrade_server.stop.set()
    assert berlin.wait(DEFAULT_TIMEOUT_S)


def test_an_idle_node_is_listed_for_as_long_as_its_connection_is_open(upgrade_server):
    source = upgrade_server.source()
    for _ in range(3):
        source.query(State())
    assert upgrade_server.present(after_s=WAIT_S) == ["tokyo"]
    source.close()
    until(lambda: not upgrade_server.present(after_s=WAIT_S), "the node has gone")


@pytest.mark.parametrize(("event", "expected_s"), [("none", WAIT_S), ("upgraded by hand", 10), ("no waiting", 10)])
def test_pause_between_the_requests_of_an_idle_node(upgrade_server, monkeypatch, event, expected_s):
    source, pauses = upgrade_server.source(), []
    monkeypatch.setattr(remote, "time", SimpleNamespace(sleep=pauses.append))
    monkeypatch.setattr(source, "wait", lambda seconds: ReleaseSource.wait(source, 0) or pauses.append(seconds))
    if event == "no waiting":
        monkeypatch.setattr(upgrade_server.upgrades, "may_wait", lambda *_: False)
    poller = remote.OrderPoller(lambda: source, Installation(print, upgrade_server.folder), print, 0)
    assert not poller.poll(0)
    if event == "upgraded by hand":
        (upgrade_server.folder / "releases/10.0").mkdir(parents=True)
        (upgrade_server.folder / "current").symlink_to("releases/10.0")
    poller.wait()
    assert sum(pauses) == expected_s


@pytest.mark.parametrize(("node", "key_of"), [("tokyo", "berlin"), ("removed", "removed")])
def test_wrong_key_or_unknown_node_is_refused(upgrade_server, node, key_of):
    source = upgrade_server.source(node, key_of)
    for request in (source.query, lambda: source.fetch("SHA256SUMS", "")):
        with pytest.raises(UpgradeError, match="not one of this fleet"):
            request()


def test_replayed_or_tampered_upgrade_request_is_refused(upgrade_server, monkeypatch):
    source, real_answer, recorded = upgrade_server.source(), upgrade_server.upgrades.answer, []
    source.query(State())
    upgrade_server.upgrades.order("tokyo", ORDER, "ann", time.monotonic())
    monkeypatch.setattr(
        upgrade_server.upgrades, "answer", lambda *args: recorded.append(real_answer(*args)) or recorded[0]
    )
    assert source.query(State()).order == ORDER
    with pytest.raises(UpgradeError, match="belongs to another request"):
        source.query(State())
    monkeypatch.setattr(upgrade_server.upgrades, "answer", lambda *args: real_answer(*args).replace(b"9.9", b"9.8"))
    with pytest.raises(UpgradeError, match="signature"):
        source.query(State())


def test_upgrade_server_with_a_certificate_from_another_ca_is_refused(upgrade_server):
    with pytest.raises(UpgradeError, match="certificate"):
        upgrade_server.source(authority=create_certificate(upgrade_server.folder / "other.pem")).query()


def test_an_older_release_is_not_installed(upgrade_server):
    (upgrade_server.folder / "releases/10.0").mkdir(parents=True)
    (upgrade_server.folder / "current").symlink_to("releases/10.0")
    with pytest.raises(UpgradeError, match="upgrade the controller first"):
        Installation(print, upgrade_server.folder).upgrade(
            upgrade_server.source(), UpgradeAnswer(nonce="", version="9.9", digest="00")
        )


@pytest.mark.parametrize("text", ["a b", "a:b", "a:99999", "https://a", "a\nExecStart=x", ":1", "fd88::1"])
def test_malformed_controller_address_is_refused(text):
    with pytest.raises(UpgradeError, match="HOST:PORT"):
        parse_address(text)
