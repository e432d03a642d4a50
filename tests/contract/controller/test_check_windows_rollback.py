"""Tests what the previous release makes of a check's stored maintenance window, after a rollback or as a standby."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
from pathlib import Path

import msgspec

from support import previous_release
from support.settings_under_test import make_settings_store
from vagus_controller.config import Window

OF_NODE = Window(at="sun 02:00-04:00", reason="firmware", scope="node", target="a")
OF_CHECK = Window(at="* 02:55-03:20", reason="backup", scope="check", target="check:Cloud")
# Opens the settings in a folder, adopts the copy on stdin, mutes a node, and prints what it has then.
OLD_CONTROLLER = """
import asyncio, json, pathlib, sys, time, msgspec
from vagus_controller.config import Config, MqttConfig
from vagus_controller.settings.store import SettingsStore
from vagus_controller.storage.stamps import TableCopy

config = Config(fleet="f", name="old", mqtt=MqttConfig(brokers=()), fleet_key_file="/k")
store = SettingsStore(pathlib.Path(sys.argv[1]), config, id, lambda *_, **__: None, time.time)
store.read()
notes, windows = [*store.problems, *store.notes], [each.reason for each in store.windows()]
asyncio.run(store.adopt("new", msgspec.json.decode(sys.stdin.read(), type=TableCopy)))
asyncio.run(store.mute("node", "b", 3600, who="ann"))
print(json.dumps([notes, windows, msgspec.json.encode(asyncio.run(store.export())).decode()]))
"""


def test_previous_release_neither_misreads_nor_removes_the_window_of_a_check(tmp_path: Path) -> None:
    folder, tree = tmp_path / "state", tmp_path / "previous"
    folder.mkdir()
    tree.mkdir()
    leader = make_settings_store(folder)
    for window in (OF_NODE, OF_CHECK):
        asyncio.run(leader.add_window(window, who="ann"))
    copy = asyncio.run(leader.export())
    restarted = make_settings_store(folder)
    assert (restarted.versions, restarted.notes, asyncio.run(restarted.export())) == (leader.versions, [], copy)

    environ = os.environ | previous_release.environment(previous_release.extract(tree))
    command = [sys.executable, "-P", "-c", OLD_CONTROLLER, folder]
    old = subprocess.run(command, input=msgspec.json.encode(copy), env=environ, capture_output=True, check=True)
    notes, windows, exported = json.loads(old.stdout)
    assert (notes, windows) == ([], ["firmware"])

    # The file has been rewritten without the window. After the next upgrade, the window returns from the leader.
    upgraded = make_settings_store(folder)
    asyncio.run(leader.adopt("old", msgspec.json.decode(exported, type=type(copy))))
    asyncio.run(upgraded.adopt("new", asyncio.run(leader.export())))
    for store in (leader, upgraded):
        assert (store.config.failover.windows, [mute.target for mute in store.mutes]) == ((OF_NODE, OF_CHECK), ["b"])
