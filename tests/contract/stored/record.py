"""Records the files that this release stores, so that later releases can test reading them.

It needs root, and runs a fleet of three nodes for a few minutes. It writes:

  controller.tar.xz    the controller's state after a SIGKILL: databases, -wal files, accounts, sessions
  shown.json           the API's responses for that state, and the credentials to request them
  postgresql.sql.xz    the same databases as a PostgreSQL dump
  agent/               an agent's state with one pair on its backup
  joined.json          nodes.json and settings.json; a joined node's settings, keys, units, roster.json,
                       tunnel-peers.json, installed.json and pod-subnets.json
  backup.tar.gz        the backup of that fleet's controller
  secrets.yml          the secrets file
  secrets-vaulted.yml  the secrets file, encrypted
  release/             a release without its wheels, and its installation record
"""

from __future__ import annotations

import contextlib
import http.cookiejar
import io
import json
import lzma
import shutil
import sqlite3
import subprocess
import sys
import tarfile
import tempfile
import time
import urllib.parse
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from vagus_lab.api_client import call_api

STORED = Path(__file__).parent
STATE_FILES = ("vagus.db", "vagus.db-wal", "vagus-history.db", "vagus-history.db-wal", "accounts.json", "sessions.json")
DATABASES = ("vagus.db", "vagus-history.db")
PASSWORD = "a password of ben's"
VAULT_PASSWORD = "the vault's password"


# --- Querying a controller -------------------------------------------------------------------------------------------


def api_get(url: str, token: str, path: str) -> Any:
    return call_api(url + path, token)


def common_parts(first: Any, second: Any) -> Any:
    """Return only the values that are equal in both responses.

    Changing values, such as ages and countdowns, are dropped.
    """
    if isinstance(first, dict) and isinstance(second, dict):
        return {
            key: common_parts(value, second[key])
            for key, value in first.items()
            if key in second and _is_comparable(value, second[key])
        }
    if isinstance(first, list) and isinstance(second, list) and len(first) == len(second):
        return [common_parts(*items) for items in zip(first, second, strict=True)]
    return first


def _is_comparable(first: Any, second: Any) -> bool:
    if isinstance(first, dict | list):
        return type(first) is type(second) and (isinstance(first, dict) or len(first) == len(second))
    return bool(first == second)


# --- Generating data to record ---------------------------------------------------------------------------------------


def run_fleet(folder: Path) -> dict[str, Any]:
    """Run a fleet and copy its controller's and an agent's files to `folder`.

    Return the API paths to request and the credentials for them.
    """
    from vagus_lab.fleet import THREE_HOSTS, running_fleet, settled_on, start_operation, until, until_settled

    charts = tempfile.mkdtemp()
    charts_start = _generate_charts(Path(charts))
    with running_fleet(THREE_HOSTS, controller={"load": {"enter_per_core": 1000.0}}) as lab:
        # Give the controller eight hours of chart data from 2023.
        lab.kill_controller()
        directory = lab.host_with_role("controller").directory / "controller"
        for file in directory.glob("vagus-history.db*"):
            file.unlink()
        shutil.copy(Path(charts) / "vagus-history.db", directory)
        lab.start_controller()
        until(lambda: settled_on(lab, "overlay"), "all pairs are on the overlay")

        post = lambda path, **body: lab.api(f"/api/v1/{path}", method="POST", body=body)  # noqa: E731
        post("users", name="ben", role="viewer", password=PASSWORD)
        post("users", name="ann", role="operator", password=PASSWORD)
        token = post("tokens", name="prometheus", role="viewer")["secret"]
        post("tokens", name="deploy until 2036", role="operator", expires_in_s=3e8)
        session = sign_in(lab.urls["controller"], "ben", PASSWORD)
        start_operation(
            lab, "switchover", {"pair": "pi1--pi2", "path": "backup", "reason": "work on the router: café ☕, 100 %"}
        )
        until_settled(lab, "backup", [("pi1", "pi2")])
        post("pauses", scope="node", target="vps", reason="a new disk", for_s=600_000)
        lab.cut("overlay", "pi1", "vps")
        lab.cut("backup", "pi1", "vps")
        incident = until(lambda: lab.api("/api/v1/incidents"), "an incident")[0]["id"]
        post(f"incidents/{incident}/acknowledge")
        post(f"incidents/{incident}/note", text="the provider's ticket is 4711\nsecond line")
        lab.restore("overlay")
        lab.restore("backup")
        until(lambda: not lab.api("/api/v1/incidents"), "the incident is resolved", 150)
        lab.kill_host("pi2")
        until(lambda: lab.api("/api/v1/incidents"), "a second incident")
        deadline = time.monotonic() + 70
        until(lambda: time.monotonic() > deadline, "a minute of charts", 90)
        lab.kill_controller()
        for name in STATE_FILES:
            with contextlib.suppress(FileNotFoundError):
                shutil.copy(directory / name, folder)
        (folder / "agent").mkdir()
        for file in (lab["pi1"].directory / "agent-state").glob("*.json"):
            shutil.copy(file, folder / "agent")
        now = int(time.time())
    # Every start of a controller adds events and decisions. Query only the IDs that exist now, so that the responses
    # stay the same when a test later starts a controller on these files.
    events, decisions = (newest_id(folder, table) + 1 for table in ("events", "ledger"))
    return {
        "at": now,
        "fleet_key": lab.fleet_key.hex(),
        "token": token,
        "session": session,
        "user": ["ben", PASSWORD],
        "questions": [
            f"/api/v1/events?limit=1000&before={events}",
            f"/api/v1/ledger?limit=1000&before={decisions}",
            "/api/v1/incidents?show=all",
            "/api/v1/users",
            "/api/v1/tokens",
            "/api/v1/pauses",
            f"/api/v1/nodes/pi1/history?since={now - 600}&until={now}&step=10&links=true",
            f"/api/v1/links/pi1--pi2/history?since={now - 600}&until={now}&step=60",
            f"/api/v1/nodes/a/history?since={charts_start}&until={charts_start + 8 * 3600}&step=3600",
            f"/api/v1/nodes/a/history?since={charts_start}&until={charts_start + 3600}&step=60",
        ],
    }


def newest_id(folder: Path, table: str) -> int:
    with tempfile.TemporaryDirectory() as copy:
        for file in folder.glob("vagus.db*"):
            shutil.copy(file, copy)
        with contextlib.closing(sqlite3.connect(f"{copy}/vagus.db")) as database:
            return int(database.execute(f"select max(id) from {table}").fetchone()[0])


def _generate_charts(folder: Path) -> int:
    """Generate eight hours of chart data in virtual time, and return their start time."""
    from unit.controller.history import archive_harness
    from vagus_controller.history import archive

    archive._YIELD_S = 0.0  # type: ignore[misc]
    site = archive_harness.ArchiveHarness(archive_harness.ChartDatabaseFile(folder / "vagus.db"), "a")
    for hour in range(8):
        site.load = 1.0 + hour / 2
        site.run(3600, every=10)
    site.archive.write_pending(flush_all=True)
    site.archive.stop()
    return archive_harness.START


def sign_in(url: str, user: str, password: str) -> str:
    """Sign in and return the session cookie's value."""
    cookies = http.cookiejar.CookieJar()
    browser = urllib.request.build_opener(urllib.request.HTTPCookieProcessor(cookies))
    form = urllib.parse.urlencode({"user": user, "password": password, "next": "/account", "stay": "on"}).encode()
    with contextlib.suppress(urllib.error.HTTPError):
        browser.open(f"{url}/login", form, timeout=10).close()
    return next(cookie.value or "" for cookie in cookies if cookie.path == "/")


# --- Recording the API's responses -----------------------------------------------------------------------------------


@contextlib.contextmanager
def run_controller(folder: Path, fleet_key: str, store: str = "", extra_settings: str = "") -> Iterator[Any]:
    """Run a controller with a broker but no nodes on a copy of `folder`.

    `extra_settings` is TOML to add to the controller's settings file.
    """
    from contract.controller_process import ControllerProcess
    from vagus_lab.mosquitto import Mosquitto

    with Mosquitto() as broker, tempfile.TemporaryDirectory() as name:
        work_dir = Path(name)
        for file_name in (*STATE_FILES, "nodes.json", "settings.json"):
            if (folder / file_name).exists():
                shutil.copy(folder / file_name, work_dir)
        process = ControllerProcess(broker, work_dir)
        (work_dir / "fleet.key").write_text(fleet_key + "\n")
        # Use very long retention, so that the recorded data has not expired when a test runs years later.
        process.write_settings(
            "store.keep_days = 36500\nhistory = { raw_hours = 168, minute_days = 366, hour_days = 36500 }\n"
            + extra_settings
        )
        if store:
            settings = work_dir / "controller.toml"
            settings.write_text(settings.read_text().replace(f"sqlite:///{work_dir}/vagus.db", store))
        process.start()
        try:
            yield process
        finally:
            process.stop()


def fetch_responses(process: Any, api_paths: list[str]) -> dict[str, Any]:
    """Request each API path and return the responses.

    The descriptions of open incidents and the states of their problems are left out. A running controller computes
    those anew, so they say nothing about what was stored.
    """
    from contract.controller_process import TOKEN

    url, deadline = f"http://127.0.0.1:{process.port}", time.monotonic() + 30
    while True:
        try:
            api_get(url, TOKEN, "/api/v1/me")
            break
        except OSError:
            assert time.monotonic() < deadline, process.log
            assert process.process.poll() is None, process.log
            time.sleep(0.05)
    responses = {api_path: api_get(url, TOKEN, api_path) for api_path in api_paths}
    for incident in responses.get("/api/v1/incidents?show=all", ()):
        if incident["state"] == "open":
            for name in ("title", "why", "doubts", "did"):
                del incident[name]
            for trouble in incident["troubles"]:
                del trouble["state"], trouble["reason"]
    return responses


def stable_responses(folder: Path, metadata: dict[str, Any]) -> dict[str, Any]:
    runs = []
    for _ in range(2):
        with run_controller(folder, metadata["fleet_key"]) as process:
            runs.append(fetch_responses(process, metadata["questions"]))
    return {api_path: common_parts(response, runs[1][api_path]) for api_path, response in runs[0].items()}


# --- Other stored files ----------------------------------------------------------------------------------------------


def dump_postgresql(folder: Path) -> bytes:
    """Return a PostgreSQL dump of this release's tables, filled with the SQLite rows in `folder`."""
    import sqlalchemy as sa

    from contract.postgresql import PostgresDatabase, PostgreSQL
    from vagus_controller.config import HistoryConfig
    from vagus_controller.history.archive import Archive
    from vagus_controller.history.store import HistoryStore

    with PostgreSQL() as server, tempfile.TemporaryDirectory() as copy:
        database = PostgresDatabase(server)
        for storage in (HistoryStore(database.url, 36500.0, 10**6), Archive(database.url, HistoryConfig())):
            storage.start()
            storage.stop()
        target = sa.create_engine(database.url.replace("postgresql:", "postgresql+psycopg:"))
        tables = sa.MetaData()
        tables.reflect(target)
        for name in DATABASES:
            for file_name in STATE_FILES:
                if file_name.startswith(name):
                    shutil.copy(folder / file_name, copy)
            source = sa.create_engine(f"sqlite:///{copy}/{name}")
            with source.connect() as old, target.begin() as new:
                for table in tables.sorted_tables:
                    if sa.inspect(old).has_table(table.name):
                        new.execute(sa.delete(table))
                        rows = [dict(row) for row in old.execute(sa.select(table)).mappings()]
                        if rows:
                            new.execute(sa.insert(table), rows)
            source.dispose()
        target.dispose()
        dump = [
            server._programs / "pg_dump",
            "--no-owner",
            "--inserts",
            "-h",
            server.folder,
            "-U",
            "vagus",
            database.name,
        ]
        return subprocess.run(dump, check=True, capture_output=True, timeout=60).stdout


def record_secrets(folder: Path) -> None:
    from ansible.parsing.vault import VaultLib, VaultSecret

    from vagus_inventory import secret_file
    from vagus_inventory.secrets import generate_missing

    values, _ = generate_missing(
        {},
        users=["controller", "pi1", "vps"],
        tunnels=["pi1", "vps"],
        hosts=["vps.example", "192.0.2.1"],
        random=lambda count: bytes(range(count)),
    )
    secret_file.write(folder / "secrets.yml", values, None)
    vault = VaultLib([("default", VaultSecret(VAULT_PASSWORD.encode()))])
    (folder / "secrets-vaulted.yml").write_bytes(vault.encrypt((folder / "secrets.yml").read_text()))


def record_release(folder: Path) -> None:
    """Build a release for this machine, and save its metadata and installation record to `folder`."""
    from build_release import SOURCE, build
    from install_release import RECORD, Tree, this_node
    from wheelhouse import BuildTarget, Wheelhouse, default_cache

    node = this_node()
    with tempfile.TemporaryDirectory() as name:
        target = BuildTarget(node.platform, node.python)
        wheelhouse = Wheelhouse(default_cache(), lambda text: None)
        release_dir = build(wheelhouse, SOURCE, Path(name), [target])
        (folder / "locks").mkdir(parents=True)
        for file_name in ("release.json", "SHA256SUMS", f"locks/{target}.txt"):
            shutil.copy(release_dir / file_name, folder / file_name)
        version, tree = json.loads((release_dir / "release.json").read_text())["version"], Tree(Path(name))
        tree.path(version).mkdir(parents=True)
        tree.write_record(version, node, ["agent"], {"vagus": "ab" * 32})
        shutil.copy(tree.path(version) / RECORD, folder)


def record(directory: Path) -> None:
    from contract.stored import joined

    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        joined.record(folder)
        metadata = run_fleet(folder)
        metadata["shown"] = stable_responses(folder, metadata)
        directory.mkdir(parents=True)
        packed = io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w") as tar:
            for file_name in STATE_FILES:
                if (folder / file_name).exists():
                    tar.add(folder / file_name, file_name)
        (directory / "controller.tar.xz").write_bytes(lzma.compress(packed.getvalue(), preset=9))
        (directory / "shown.json").write_text(json.dumps(metadata, indent=0, ensure_ascii=False) + "\n")
        shutil.copytree(folder / "agent", directory / "agent")
        (directory / "postgresql.sql.xz").write_bytes(lzma.compress(dump_postgresql(folder), preset=9))
        for file_name in ("joined.json", "backup.tar.gz"):
            shutil.copy(folder / file_name, directory)
        record_secrets(directory)
        record_release(directory / "release")


if __name__ == "__main__":
    record(STORED / sys.argv[1])
