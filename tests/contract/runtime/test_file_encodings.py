"""Tests reading hand-edited files that have a byte order mark, or use UTF-16 or CRLF.

Also tests password hashes that release 0.1 made from such files.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from contract.api_harness import ApiServer
from contract.clients import anonymous_client, signed_in
from vagus_agent.links.assigned.state import SelectorState
from vagus_agent.links.assigned.state_file import StateFile
from vagus_controller.accounts import passwords
from vagus_controller.accounts.passwords import verify_password

BOM = b"\xef\xbb\xbf"
ENCODINGS: dict[str, Callable[[bytes], bytes]] = {
    "with a mark": lambda data: BOM + data,
    "UTF-16": lambda data: data.decode().encode("utf-16"),
    "CRLF": lambda data: data.replace(b"\n", b"\r\n"),
}


def write_private(file: Path, data: bytes) -> Path:
    file.touch(0o600)
    file.write_bytes(data)
    return file


@pytest.mark.parametrize(
    "line",
    [BOM + b"its correct-horse\n", b"its correct-horse \r\n", "its\u00a0correct–horse\n".encode()],
    ids=["byte-order mark", "trailing space", "en dash and no-break space"],
)
def test_password_from_a_file_still_works_if_an_old_release_stored_its_hash(line: bytes, tmp_path: Path) -> None:
    file = write_private(tmp_path / "password", line)
    # Release 0.1 hashed the file's line as it was, with any stray spaces or typographic characters.
    old = passwords._HASHER.hash(line.strip(b"\r\n"))
    user = {"name": "operator", "role": "operator", "password": old, "serial": "1", "made_at": 0}
    write_private(tmp_path / "accounts.json", json.dumps({"v": 1, "users": [user]}).encode())
    with ApiServer(tmp_path / "vagus.db", password_file=str(file)) as api_server:
        for typed in ("its correct-horse", "its correct-horse ", "its correct–horse"):
            with anonymous_client(api_server) as client:
                signed_in(client, "operator", typed)


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_accounts_and_state_files_saved_in_windows_encodings_are_readable(encoding: str, tmp_path: Path) -> None:
    user = {"name": "ines", "role": "operator", "password": passwords.hash_password("a long password"), "serial": "1"}
    accounts = json.dumps({"v": 1, "users": [user | {"made_at": 0}]}, indent=1).encode()
    write_private(tmp_path / "accounts.json", ENCODINGS[encoding](accounts))
    with ApiServer(tmp_path / "vagus.db") as api_server, anonymous_client(api_server) as client:
        signed_in(client, "ines", "a long password")
    (tmp_path / "state.json").write_bytes(ENCODINGS[encoding](b'{"epoch": 3,\n "generation": 4}\n'))
    assert StateFile(str(tmp_path)).load() == (SelectorState(epoch=3, generation=4), "")


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_password_in_a_windows_encoding_is_accepted_on_standard_input(encoding: str, tmp_path: Path) -> None:
    settings = tmp_path / "controller.toml"
    settings.write_text(
        f'fleet = "f"\nname = "c"\nfleet_key_file = "{tmp_path}/key"\n[http]\ntoken_file = "{tmp_path}/token"\n'
        '[mqtt]\n[[mqtt.brokers]]\nhost = "127.0.0.1"\n'
    )
    command = [sys.executable, "-m", "vagus_controller", "users", "add", "ines", "--role", "operator"]
    subprocess.run(
        [*command, "--config", str(settings)], input=ENCODINGS[encoding](b"a long password\n"), timeout=60, check=True
    )
    (user,) = json.loads((tmp_path / "accounts.json").read_text())["users"]
    assert verify_password("a long password", user["password"])
