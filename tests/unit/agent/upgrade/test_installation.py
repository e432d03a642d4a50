"""Tests how a node downloads a release, and when it rolls one back. A small script stands in for install-release."""

from __future__ import annotations

import hashlib
import sys
from pathlib import Path

import pytest

from vagus_agent.upgrade import UpgradeError
from vagus_agent.upgrade.installation import Installation
from vagus_agent.upgrade.remote import OrderPoller
from vagus_lab.polling import until
from vagus_protocol.upgrades import TRIAL_S, UpgradeAnswer

INSTALLER = b"""
import json, os, sys
root, missing = sys.argv[2], []
if "--missing" in sys.argv:
    missing = [name for name in ("a.whl", "b.whl", "c.whl") if not os.path.exists(f"{sys.argv[4]}/{name}")]
elif os.path.exists(f"{root}/full"):
    sys.exit("install-release: the disk is full")
else:
    os.remove(f"{root}/current")
    os.symlink("releases/1.0" if "--rollback" in sys.argv else "releases/2.0", f"{root}/current")
print(json.dumps({"missing": missing}))
"""
FILES = {"install-release": INSTALLER, "release.json": b"{}", "a.whl": b"a", "b.whl": b"b", "c.whl": b"c"}
SUMS = "".join(f"{hashlib.sha256(content).hexdigest()}  {name}\n" for name, content in FILES.items()).encode()
OFFER = UpgradeAnswer(nonce="", version="2.0", digest=hashlib.sha256(SUMS).hexdigest())


class Source:
    def __init__(self, breaks_at: str = "") -> None:
        self.breaks_at, self.fetched = breaks_at, []

    def fetch(self, name: str, sha256: str) -> bytes:
        if name == self.breaks_at:
            raise UpgradeError("connection reset")
        content = SUMS if name == "SHA256SUMS" else FILES[name]
        assert hashlib.sha256(content).hexdigest() == sha256
        self.fetched.append(name)
        return content

    def query(self, _state: object) -> UpgradeAnswer:
        raise UpgradeError("no answer from a controller")


@pytest.fixture
def node(tmp_path: Path) -> Installation:
    for version in ("1.0", "2.0"):
        (tmp_path / f"releases/{version}/bin").mkdir(parents=True)
        (tmp_path / f"releases/{version}/bin/python").symlink_to(Path(sys.executable).resolve())
    (tmp_path / "current").symlink_to("releases/1.0")
    (tmp_path / "install-release").write_bytes(INSTALLER)
    return Installation(print, tmp_path)


def test_release_that_cuts_the_node_off_is_rolled_back(node: Installation) -> None:
    node.upgrade(Source(), OFFER, trial=True)
    poller = OrderPoller(Source, node, print, 0.0)
    assert (poller.poll(TRIAL_S - 1), node.active) == (True, "2.0")
    until(lambda: not poller.poll(TRIAL_S), "the trial has ended")
    assert node.active == "1.0"


def test_repeated_order_neither_ends_a_trial_nor_starts_another(node: Installation) -> None:
    for _ in range(2):
        node.upgrade(Source(), OFFER, trial=True)
        assert node.on_trial
    node.confirm()
    node.upgrade(Source(), OFFER, trial=True)
    assert (node.active, node.on_trial) == ("2.0", False)


def test_failed_upgrade_puts_neither_the_old_release_nor_a_manual_retry_on_trial(
    node: Installation, tmp_path: Path
) -> None:
    (tmp_path / "full").touch()
    with pytest.raises(UpgradeError, match=r"^the disk is full$"):
        node.upgrade(Source(), OFFER, trial=True)
    assert (node.active, node.on_trial) == ("1.0", False)
    (tmp_path / "full").unlink()
    node.upgrade(Source(), OFFER)
    assert (node.active, node.on_trial) == ("2.0", False)


def test_interrupted_download_resumes_and_replaces_damaged_files(node: Installation, tmp_path: Path) -> None:
    with pytest.raises(UpgradeError, match="connection reset"):
        node.upgrade(Source(breaks_at="c.whl"), OFFER)
    assert node.active == "1.0"
    (tmp_path / "download" / OFFER.digest / "b.whl").write_bytes(b"")
    node.upgrade(source := Source(), OFFER)
    assert [name for name in source.fetched if name.endswith(".whl")] == ["b.whl", "c.whl"]
    assert not (tmp_path / "download").exists()


def test_rollback_is_refused_during_an_upgrade(node: Installation, tmp_path: Path) -> None:
    node.echo = lambda _: Installation(print, tmp_path).roll_back()
    with pytest.raises(UpgradeError, match="another upgrade is running"):
        node.upgrade(Source(), OFFER)
