"""Tests backups and bug reports of the real controller.

tests/ansible/test_maintenance.py tests both again on hosts that run systemd.
"""

from __future__ import annotations

import gzip
import io
import os
import shutil
import sqlite3
import tarfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from pathlib import Path

import pytest

from contract.controller_process import TOKEN, CtlController, fetch_events
from vagus_agent.__main__ import main as agent
from vagus_controller.__main__ import main
from vagus_controller.maintenance import restore
from vagus_controller.maintenance.backup import back_up
from vagus_controller.models.records import Refused
from vagus_lab.mosquitto import Mosquitto
from vagus_lab.polling import until
from vagus_lab.ports import free_port
from vagus_protocol import __version__
from vagus_runtime import bug_report

SECRETS = {"file": "in-the-file-7261", "page": "on-the-page-1945", "comment": "in-a-comment-3310"}
SETTINGS = f"""
# was: {SECRETS["comment"]}
[[notify.channel]]
name = "ops"
url = "json://127.0.0.1:9/{SECRETS["file"]}"
"""


def discard(_text: str) -> None:
    pass


@pytest.fixture(scope="module")
def controller(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CtlController]:
    folder = tmp_path_factory.mktemp("etc")
    (folder / "state").mkdir(0o700)
    with Mosquitto() as broker:
        controller = CtlController(broker, folder, folder / "state")
        (folder / "token").rename(folder / "state/token")
        controller.write_settings(SETTINGS)
        controller.start()
        try:
            controller.ctl("notify", "add", "phone", stdin=f"json://127.0.0.1:9/{SECRETS['page']}\n")
            yield controller
        finally:
            controller.stop()


@pytest.fixture(scope="module")
def backup(controller: CtlController, tmp_path_factory: pytest.TempPathFactory) -> Path:
    file = tmp_path_factory.mktemp("backups") / "vagus.tar.gz"
    back_up(controller.folder / "controller.toml", file, discard)
    return file


def test_backup_of_running_controller_restores_all_state(controller: CtlController, tmp_path: Path) -> None:
    folder, file = controller.folder, tmp_path / "vagus.tar.gz"
    before, channels = until(lambda: fetch_events(controller)), controller.ctl("notify", "channels")
    with closing(sqlite3.connect(folder / "state/vagus.db")) as writer:
        writer.execute("create table unfinished (x)")
        writer.execute("insert into unfinished values (1)")
        back_up(folder / "controller.toml", file, discard)
    assert [path.name for path in tmp_path.iterdir()] == [file.name]
    assert file.stat().st_mode & 0o777 == 0o600
    controller.stop(crash=True)
    originals = {
        path: (path.read_bytes(), path.stat().st_mode) for path in (folder / "fleet.key", folder / "state/token")
    }
    (folder / "fleet.key").unlink()
    shutil.rmtree(folder / "state")
    for _ in range(2):
        with file.open("rb") as stream:
            restore.unpack(stream, restore.plan_restore(stream, file, ""))
    assert {path: (path.read_bytes(), path.stat().st_mode) for path in originals} == originals
    assert (folder / "state").stat().st_mode & 0o777 == 0o700
    with closing(sqlite3.connect(folder / "state/vagus.db")) as restored:
        assert restored.execute("pragma integrity_check").fetchall() == [("ok",)]
        assert restored.execute("select * from unfinished").fetchall() == []
    controller.start()
    assert "phone" in channels
    assert controller.ctl("notify", "channels") == channels
    after = fetch_events(controller)
    assert [event for event in before if event not in after] == []
    # The accounts were restored, so the controller did not create a new initial operator.
    assert controller.log.count("first start") == 1


def change_tar(change: Callable[[bytes], bytes]) -> Callable[[bytes], bytes]:
    return lambda data: gzip.compress(change(gzip.decompress(data)), 1)


def foreign_archive(_data: bytes) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w:gz") as tar:
        tar.addfile(tarfile.TarInfo("etc/passwd"))
    return buffer.getvalue()


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (lambda data: b"", "not a vagus backup"),
        (lambda data: b"fleet = 'home'\n", "not a vagus backup"),
        (foreign_archive, "not a vagus backup"),
        (lambda data: data[:40], "damaged or incomplete"),
        (lambda data: data[: len(data) // 2], "damaged or incomplete"),
        (lambda data: data[:-1], "damaged or incomplete"),
        (lambda data: data[:-2000] + bytes(200) + data[-1800:], "damaged or incomplete"),
        (change_tar(lambda tar: tar.replace(b"abababab", b"abababac", 1)), "fleet.key has the wrong checksum"),
        (change_tar(lambda tar: tar.replace(b"/state/token", b"/../../token")), "damaged or incomplete"),
        (change_tar(lambda tar: tar.replace(b'"v": 1', b'"v": 2', 1)), "install that release first"),
        (
            change_tar(lambda tar: tar.replace(f'"{__version__}'.encode(), f'"9{__version__[1:]}'.encode(), 1)),
            "vagus 9.",
        ),
    ],
)
def test_restore_refuses_a_file_that_is_corrupt_not_a_backup_or_from_a_newer_release(
    backup: Path, tmp_path: Path, change: Callable[[bytes], bytes], expected: str
) -> None:
    file = tmp_path / "bad.tar.gz"
    file.write_bytes(change(backup.read_bytes()))
    with pytest.raises(Refused, match=f"nothing was changed: .*{expected}"):
        restore.restore(file, "", tmp_path, discard, force=True)


def fake_journalctl(folder: Path, monkeypatch: pytest.MonkeyPatch, *files: Path) -> None:
    """Install a fake `journalctl` that prints `files`, to simulate secrets in the log."""
    (folder / "journalctl").write_text(f"#!/bin/sh\ncat {' '.join(map(str, files))}\n")
    (folder / "journalctl").chmod(0o755)
    monkeypatch.setenv("PATH", f"{folder}:{os.environ['PATH']}")


def test_controller_bug_report_includes_state_but_no_secrets(
    controller: CtlController, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder, report = controller.folder, tmp_path / "report.txt"
    urls = (folder / "state/channels").iterdir()
    # Releases before 0.5 logged the first password.
    password, old_log = "3qV0cX1mT8wLh2Zk", tmp_path / "old-log"
    old_log.write_text(f"first start: sign in on the page as operator with the password {password}, which is shown\n")
    fake_journalctl(tmp_path, monkeypatch, old_log, folder / "log", folder / "fleet.key", folder / "state/token", *urls)
    assert main(["bug-report", str(report), "--config", str(folder / "controller.toml")]) == 0
    text = report.read_text()
    assert [secret for secret in (*SECRETS.values(), TOKEN, "abababab", password) if secret in text] == []
    for expected in ('"name": "ops"', "first start", "session with broker", f"vagus-controller {__version__}"):
        assert expected in text
    assert "exit status 2" not in text
    assert report.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("rest", ["", "not = = TOML"])
def test_agent_bug_report_works_with_broken_settings(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, rest: str
) -> None:
    (tmp_path / "agent").mkdir()
    (tmp_path / "agent/mqtt-password").write_text("correct-horse\n")
    (tmp_path / "agent.toml").write_text(f'node = "tokyo"\n[mqtt]\npassword = "battery-staple"\n{rest}\n')
    fake_journalctl(tmp_path, monkeypatch, tmp_path / "agent/mqtt-password")
    assert agent(["bug-report", str(tmp_path / "report.txt"), "--config", str(tmp_path / "agent.toml")]) == 0
    text = (tmp_path / "report.txt").read_text()
    assert ("not valid TOML" if rest else "mqtt.password: unknown key") in text
    assert "correct-horse" not in text
    assert "battery-staple" not in text
    assert agent(["bug-report", str(tmp_path / "missing/report.txt")]) == 1


def test_bug_report_hides_secrets_that_were_entered_in_the_wrong_setting(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings, report = tmp_path / "controller.toml", tmp_path / "report.txt"
    settings.write_text(
        f'fleet = "home"\nname = "brain"\nfleet_key_file = "{tmp_path}/fleet.key"\n'
        f'http = {{ port = {free_port()}, token_file = "{tmp_path}/token" }}\n'
        'mqtt = { brokers = [{ host = "127.0.0.1" }], pasword = "battery staple" }\n'
        'notify.channel = [{ name = "ops", url_file = "tgram://123456:secret-of-the-bot/42" }]\n'
    )
    # Simulate a log in which an older release (0.3) wrote secrets. The second secret appears only in this log, so the
    # bug report cannot learn it from the settings.
    (tmp_path / "log").write_text(
        f'{settings}: notify.channel[1] "ops".url_file: tgram:/123456:secret-of-the-bot/42: does not exist\n'
        f'{settings}: mqtt.password_file: must be an absolute path, not "correct horse"\n'
        f"{settings}: mqtt.password_file: correct horse: does not exist\n"
        f"{settings}: mqtt.ca_file: /etc/vagus/ca.pem: does not exist\n"
        "somebody logged battery staple\n"
    )
    fake_journalctl(tmp_path, monkeypatch, tmp_path / "log")
    monkeypatch.setattr(
        bug_report, "_run_command", only_programs(bug_report._run_command, "journalctl", "vagus-controller")
    )
    assert main(["bug-report", str(report), "--config", str(settings)]) == 0
    text = report.read_text()
    assert [secret for secret in ("secret-of-the-bot", "battery", "staple", "horse") if secret in text] == []
    for expected in (
        '"pasword": "[removed]"',
        "did you mean password_file?",
        '"host": "127.0.0.1"',
        "ca.pem: does not",
    ):
        assert expected in text


def only_programs(run: Callable[[Sequence[str]], str], *programs: str) -> Callable[[Sequence[str]], str]:
    """Wrap `run` so that it skips every command except those of `programs`.

    This keeps a bug report from running `vagusctl`, which with broken settings would contact whatever listens on the
    default port.
    """
    return lambda command: run(command) if Path(command[0]).name in programs else ""
