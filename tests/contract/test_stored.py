"""Tests that this release can read everything that earlier releases stored.

Each directory in tests/contract/stored holds the files that one release wrote and the API responses that it gave.
"""

from __future__ import annotations

import asyncio
import contextlib
import io
import json
import lzma
import secrets
import shutil
import sqlite3
import subprocess
import sys
import tarfile
from pathlib import Path
from typing import Any

import msgspec
import pytest

from contract.netns import Netns
from contract.postgresql import PostgresDatabase, PostgreSQL
from contract.recordings import differences
from contract.stored import joined, record
from install_release import RECORD, Release, Tree, read_lock, this_node
from support import wording
from support.accounts_under_test import no_audit
from vagus_agent.base.settings.loader import load
from vagus_agent.links.assigned.state_file import StateFile
from vagus_agent.links.pods.pod_watch import PodWatch
from vagus_agent.uplink.membership import with_roster
from vagus_controller.accounts import files
from vagus_controller.accounts.access import AccessManager
from vagus_controller.accounts.model import Accounts
from vagus_controller.accounts.sessions import SessionState
from vagus_controller.config import HttpConfig
from vagus_controller.joining import registry_file
from vagus_controller.maintenance import backup_file
from vagus_install import record as install_record
from vagus_install.apply import InstallRun
from vagus_install.system import LocalSystem
from vagus_lab.polling import until
from vagus_lab.ports import free_port

RELEASES = sorted(
    (path.parent for path in record.STORED.glob("*/shown.json")), key=lambda path: [*map(int, path.name.split("."))]
)


@pytest.fixture(params=RELEASES, ids=lambda path: path.name)
def release(request: pytest.FixtureRequest) -> Path:
    path: Path = request.param
    return path


@pytest.fixture
def metadata(release: Path) -> dict[str, Any]:
    content: dict[str, Any] = json.loads((release / "shown.json").read_text())
    return content


@pytest.fixture
def folder(release: Path, tmp_path: Path) -> Path:
    """Unpack the controller's state directory as a crash left it, including each database's -wal file."""
    with tarfile.open(fileobj=io.BytesIO(lzma.decompress((release / "controller.tar.xz").read_bytes()))) as packed:
        for name in packed.getnames():
            (tmp_path / name).touch(0o600)
            (tmp_path / name).write_bytes(packed.extractfile(name).read())
    assert (tmp_path / "vagus.db-wal").stat().st_size > 0
    return tmp_path


def test_stored_files_of_an_earlier_release_exist() -> None:
    assert RELEASES


@pytest.mark.parametrize("kind", ["sqlite", "postgresql"])
def test_api_shows_all_data_stored_by_earlier_release(
    request: pytest.FixtureRequest, release: Path, folder: Path, metadata: dict[str, Any], kind: str
) -> None:
    store = restore_dump(request.getfixturevalue("postgresql"), release) if kind == "postgresql" else ""
    with record.run_controller(folder, metadata["fleet_key"], store) as controller:
        responses = record.fetch_responses(controller, metadata["questions"])
        assert [
            f"{api_path}{difference}"
            for api_path in responses
            for difference in lost_data(metadata["shown"][api_path], responses[api_path])
        ] == []
        url = f"http://127.0.0.1:{controller.port}"
        assert record.api_get(url, metadata["token"], "/api/v1/me")["role"] == "viewer"
        assert record.sign_in(url, *metadata["user"])
        assert "damaged" not in controller.log


def restore_dump(server: PostgreSQL, release: Path) -> str:
    """Load the release's dump into a new database and return its URL."""
    database = PostgresDatabase(server)
    psql = ["psql", "-q", "-v", "ON_ERROR_STOP=1", "-h", str(server.folder), "-U", "vagus", database.name]
    dump = lzma.decompress((release / "postgresql.sql.xz").read_bytes())
    subprocess.run(psql, input=dump, check=True, capture_output=True, timeout=60)
    return database.url


def lost_data(old: Any, new: Any) -> list[str]:
    """Describe the data in `old` that `new` lacks. List items with an id are matched by id; extras are allowed."""
    if isinstance(old, list) and old and isinstance(old[0], dict) and "id" in old[0]:
        by_id = {item["id"]: item for item in new}
        return [
            difference for item in old for difference in differences(item, by_id.get(item["id"]), f": {item['id']}")
        ]
    return list(differences(old, new))


def test_session_from_earlier_release_stays_valid(folder: Path, metadata: dict[str, Any]) -> None:
    access = AccessManager(HttpConfig(token_file=str(folder / "token")), "a-token", no_audit, lambda: metadata["at"])
    access.start()
    session = access.authenticate_session(metadata["session"])
    assert session is not None
    assert (session.name, session.role, access.problems) == (metadata["user"][0], "viewer", [])


def test_fields_of_the_account_files_change_only_together_with_their_format_version(folder: Path) -> None:
    """After a downgrade, new fields would be lost unless the file's format version was raised too.

    Earlier releases drop unknown fields when they rewrite a file, but leave a file with a newer version alone.
    """
    for name, kind in ((files.ACCOUNTS_FILE, Accounts), (files.SESSIONS_FILE, SessionState)):
        stored = json.loads((folder / name).read_text())
        rewritten = json.loads(msgspec.json.encode(msgspec.convert(stored, kind)))
        # Without these fields, a session merely gets the usual limits. A new version would sign everyone out.
        for session in (*stored.get("sessions", {}).values(), *rewritten.get("sessions", {}).values()):
            for field in ("stays", "browser", "address", "subject"):
                session.pop(field, None)
        # Without these, an OpenID user's token works as in release 0.9, and gets a week again after the next upgrade.
        for token in (*stored.get("tokens", ()), *rewritten.get("tokens", ())):
            for field in ("subject", "owner_role", "lapses_at"):
                token.pop(field, None)
        # Without these, the times of the accounts' changes are inferred again after the next upgrade.
        for field in ("stamps", "has_ledger_times"):
            stored.pop(field, None)
            rewritten.pop(field, None)
        assert rewritten == stored or stored["v"] < files.VERSION, (
            f"raise VERSION in accounts/files.py: {name} has other fields"
        )


def test_agent_loads_state_file_of_earlier_release(release: Path, tmp_path: Path) -> None:
    shutil.copy(release / "agent/state.json", tmp_path)
    state, error = StateFile(str(tmp_path)).load()
    written = json.loads((release / "agent/state.json").read_text())
    assert error == ""
    assert "backup" in state.assignments.values()
    assert json.loads(msgspec.json.encode({name: getattr(state, name) for name in written})) == written


def test_secrets_file_of_an_earlier_release_is_readable_with_and_without_encryption(
    release: Path, tmp_path: Path
) -> None:
    from ansible.parsing.vault import VaultLib, VaultSecret

    from vagus_inventory import secret_file
    from vagus_inventory.secrets import validate

    vault = VaultLib([("default", VaultSecret(record.VAULT_PASSWORD.encode()))])
    file = tmp_path / "secrets.yml"
    file.touch(0o600)
    file.write_bytes((release / "secrets.yml").read_bytes())
    parsed = secret_file.parse(file, secret_file.read_text(file))
    assert {"fleet_key", "passwords", "operator_password", "wireguard", "ca", "broker"} <= parsed.keys()
    assert validate(parsed) == []
    decrypted = vault.decrypt((release / "secrets-vaulted.yml").read_bytes()).decode()
    assert secret_file.parse(file, decrypted) == parsed


def test_files_that_describe_the_installation_of_an_earlier_release_are_readable(release: Path, tmp_path: Path) -> None:
    manifest = Release(release / "release")
    assert manifest.version.startswith(f"{release.name}.")
    for target in manifest.targets:
        lock = (release / f"release/locks/{target}.txt").read_text()
        assert {"vagus", "msgspec", "pip"} <= {requirement.name for requirement in read_lock(lock, target)}
    tree = Tree(tmp_path)
    tree.path(manifest.version).mkdir(parents=True)
    shutil.copy(release / "release" / RECORD, tree.path(manifest.version))
    install_record = tree.record(manifest.version)
    assert install_record is not None
    assert (install_record["version"], install_record["parts"]) == (manifest.version, ["agent"])
    tree.write_record(manifest.version, this_node(), install_record["parts"], install_record["wheels"])


# --- A fleet whose nodes were added with the one-time install command ------------------------------------------------


@pytest.fixture(params=sorted(record.STORED.glob("*/joined.json")), ids=lambda path: path.parent.name)
def joined_fleet(request: pytest.FixtureRequest, tmp_path: Path) -> dict[str, Any]:
    """Write a recorded fleet's files into `tmp_path`, with their paths rewritten to match."""
    # Use a unique interface name, because all namespaces share wireguard-go's socket directory.
    text = request.param.read_text().replace("wg-vagus", f"vt-{secrets.token_hex(4)}")
    for directory in (joined.STATE, "/var/lib/vagus-agent", "/etc/vagus"):
        text = text.replace(directory, str(tmp_path))
    recording: dict[str, Any] = json.loads(text)
    for name, content in (recording["controller"] | recording["node"]).items():
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).touch(0o600)
        Path(name).write_text(content)
    return recording


def test_nodes_and_settings_added_on_an_earlier_releases_web_page_are_still_shown(
    joined_fleet: dict[str, Any], tmp_path: Path
) -> None:
    loaded = json.loads(msgspec.json.encode(registry_file.read(tmp_path)))
    assert lost_data(json.loads((tmp_path / "nodes.json").read_text()), loaded) == []
    join = joined.JOIN.format(address="vps.example") + f'host = "127.0.0.1"\nport = {free_port()}\n'
    with record.run_controller(tmp_path, "ab" * 32, extra_settings=join) as controller:

        def missing() -> list[str]:
            return lost_data(joined_fleet["shown"], record.fetch_responses(controller, list(joined_fleet["shown"])))

        # Notification channels load in the background.
        until(lambda: not missing(), missing)


def test_upgraded_node_restores_its_wireguard_peers_without_a_broker(
    joined_fleet: dict[str, Any], tmp_path: Path
) -> None:
    file = tmp_path / "agent.toml"
    file.write_text(f'state_dir = "{tmp_path}"\n' + file.read_text())
    config = with_roster(load(file, files=True))
    assert [peer.name for peer in config.peers] == ["pi2", "vps"]
    [(interface, keys)] = json.loads((tmp_path / "tunnel-peers.json").read_text()).items()
    agent, options = (sys.executable, "-m", "vagus_agent"), ("--config", str(file))

    def allowed(output: str) -> set[tuple[str, str]]:
        return {(key, network) for key, *networks in map(str.split, output.splitlines()) for network in networks}

    with contextlib.closing(Netns()) as netns, contextlib.ExitStack() as stack:
        netns.ip(*(f"address add {address} dev lo" for address in config.addresses))
        netns.run(*agent, "tunnel", "up", *options)
        stack.callback(netns.run, *agent, "tunnel", "down", *options)
        # Give the WireGuard peers wrong allowed IPs. The agent corrects only the peers that are listed in
        # tunnel-peers.json. So a correction proves that the agent could read the earlier release's file.
        for number, key in enumerate(keys):
            netns.run("wg", "set", interface, "peer", key, "allowed-ips", f"192.0.2.{number}/32")
        stack.callback(
            stack.enter_context(subprocess.Popen(["nsenter", f"--net={netns.path}", *agent, "run", *options])).kill
        )
        before = allowed(joined_fleet["allowed_ips"])
        until(
            lambda: before <= allowed(netns.run("wg", "show", interface, "allowed-ips")),
            "the recorded peers are restored",
        )


# --- Files recorded by release 0.3 and later -------------------------------------------------------------------------

WITH_BACKUP = sorted(path.parent for path in record.STORED.glob("*/backup.tar.gz"))
since_0_3 = pytest.mark.parametrize("release", WITH_BACKUP, ids=lambda path: path.name)
# A shell script that restores a backup into private copies of /etc and /var/lib, starts the controller, and lets the
# test read the restored files.
RESTORE = """
mount -t tmpfs tmpfs /run
mkdir /run/upper /run/work
mount -t overlay overlay -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work /etc
mount -t tmpfs tmpfs /var/lib
rm -rf /etc/vagus
"$0" "$1" restore "$2"
exec "$0" -m vagus_controller run
"""


@since_0_3
def test_backup_is_restored_and_the_controller_shows_its_content(release: Path, tmp_path: Path) -> None:
    file, log = release / "backup.tar.gz", tmp_path / "log"
    recorded = json.loads((release / "joined.json").read_text())
    expected = recorded["shown"] | recorded["shown_at_backup"]
    with file.open("rb") as stream:
        manifest, contents = backup_file.verify(stream, file)
    assert manifest.release.startswith(f"{release.name}.")
    token = contents[f"{joined.STATE}/token"].decode().strip()
    with contextlib.closing(Netns()) as netns, contextlib.ExitStack() as stack:
        private = ["nsenter", f"--net={netns.path}", "unshare", "--mount", "--propagation", "private"]
        command = [*private, "sh", "-ec", RESTORE, *joined.UNBOOTED, str(file)]
        output = stack.enter_context(log.open("wb"))
        process = stack.enter_context(subprocess.Popen(command, stdout=output, stderr=output))
        stack.callback(process.kill)

        def missing() -> list[str]:
            assert process.poll() is None, log.read_text()
            try:
                with netns.inside():
                    responses = {
                        api_path: record.api_get("http://127.0.0.1:8118", token, api_path) for api_path in expected
                    }
            except OSError as error:
                return [str(error)]
            return [
                f"{api_path}{difference}"
                for api_path in responses
                for difference in lost_data(expected[api_path], responses[api_path])
            ]

        until(lambda: not missing(), missing)
        root = Path(f"/proc/{process.pid}/root")
        settings = {path: content for path, content in contents.items() if path.startswith("/etc/")}
        assert {"/etc/vagus/controller/fleet.key", "/etc/vagus/broker/ca.key"} <= settings.keys()
        assert {path: (root / path.lstrip("/")).read_bytes() for path in settings} == settings


@since_0_3
def test_installer_does_not_treat_an_earlier_releases_files_as_edited_by_hand(release: Path, tmp_path: Path) -> None:
    recorded, system = json.loads((release / "joined.json").read_text()), LocalSystem(tmp_path)
    for name, content in (recorded["node"] | recorded["installed_files"]).items():
        system.path(name).parent.mkdir(parents=True, exist_ok=True)
        system.path(name).write_text(content)
    written = json.loads(recorded["node"]["/etc/vagus/installed.json"])
    assert all(written[key] for key in ("written", "addresses", "undo"))
    loaded = install_record.read(system.path("/etc/vagus"))
    assert {key: getattr(loaded, key) for key in written} == written
    assert [name for name in recorded["installed_files"] if InstallRun(system).is_edited(name, loaded)] == []


@since_0_3
def test_agent_loads_the_pod_subnets_that_an_earlier_release_saved(release: Path, tmp_path: Path) -> None:
    node = json.loads((release / "joined.json").read_text())["node"]
    (tmp_path / "pod-subnets.json").write_text(node[f"{joined.AGENT_STATE}/pod-subnets.json"])
    (tmp_path / "subnet.env").write_text(joined.SUBNET_ENV)
    own = f'state_dir = "{tmp_path}"\ncluster.flannel_dir = "{tmp_path}"\n'
    (tmp_path / "agent.toml").write_text(own + node["/etc/vagus/agent.toml"])
    service = PodWatch(load(tmp_path / "agent.toml"), lambda: None, pytest.fail)
    asyncio.run(service.start())
    [network] = service.report(0.0)
    assert network.backend == "vxlan"
    assert {link.peer: link.subnet for link in network.links} == {"vps": "10.42.1.0/24", "pi2": "10.42.3.0/24"}


# --- Files written by a newer release --------------------------------------------------------------------------------


@pytest.mark.parametrize("release", RELEASES[-1:], ids=lambda path: path.name)
def test_downgraded_controller_runs_and_leaves_newer_files_untouched(folder: Path, metadata: dict[str, Any]) -> None:
    for name, table in (("vagus.db", "schema"), ("vagus-history.db", "history_schema")):
        with contextlib.closing(sqlite3.connect(folder / name)) as database, database:
            database.execute(f"update {table} set version = version + 1")
    for name in ("accounts.json", "sessions.json"):
        (folder / name).write_text(json.dumps(json.loads((folder / name).read_text()) | {"v": 2}))
    with record.run_controller(folder, metadata["fleet_key"]) as controller:
        state_dir = controller.folder
        before = {name: (state_dir / name).read_bytes() for name in record.STATE_FILES if (state_dir / name).exists()}

        def warning_severities() -> list[str]:
            """Return the severities of the events that report a newer file format."""
            events = record.fetch_responses(controller, ["/api/v1/events"])["/api/v1/events"]
            return [item["severity"] for item in events if wording.NEWER_FORMAT in item["text"]]

        until(lambda: warning_severities() == ["warning"] * 3, "three warnings about the newer format")
        notes = record.fetch_responses(controller, ["/healthz"])["/healthz"]["notes"]
        for name, note in zip(("vagus.db", "vagus-history.db", "accounts.json"), notes, strict=True):
            assert f"{state_dir / name}: {wording.NEWER_FORMAT}" in note
            assert note in controller.log
        until(
            lambda: record.fetch_responses(controller, ["/api/v1/fleet"])["/api/v1/fleet"]["leads"],
            "the controller is the leader",
        )
        controller.stop()
        assert {name: (state_dir / name).read_bytes() for name in before} == before
        assert {"vagus.schema-1.db", "vagus-history.schema-1.db", "accounts.version-1.json"} <= {
            item.name for item in state_dir.iterdir()
        }
