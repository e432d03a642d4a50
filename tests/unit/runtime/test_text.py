"""Tests reading settings, secrets and certificates in the encodings and formats that editors produce."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

from support.sources import REPOSITORY
from vagus_agent.__main__ import main
from vagus_agent.base.settings import loader as agent_loader
from vagus_controller.accounts import access, passwords
from vagus_controller.config import Channel
from vagus_controller.notify.sender import channel_url
from vagus_controller.settings import loader as controller_loader
from vagus_runtime import settings, text
from vagus_runtime.settings import ConfigError

ROOT = REPOSITORY
EXAMPLES = {
    ROOT / "agent/vagus_agent/examples/agent.toml": agent_loader.load,
    ROOT / "controller/vagus_controller/examples/controller.toml": controller_loader.load,
}
# Ways in which an editor or another operating system may save the same text.
ENCODINGS = {
    "UTF-8 with a mark": lambda data: b"\xef\xbb\xbf" + data,
    "UTF-16": lambda data: data.decode().encode("utf-16"),
    "UTF-16, big end first": lambda data: b"\xfe\xff" + data.decode().encode("utf-16-be"),
    "UTF-16 without a mark": lambda data: data.decode().encode("utf-16-le"),
    "UTF-16 without a mark, big end first": lambda data: data.decode().encode("utf-16-be"),
    "CRLF": lambda data: data.replace(b"\n", b"\r\n"),
    "CRLF, twice converted": lambda data: data.replace(b"\n", b"\r\r\n"),
    "lone CR": lambda data: data.replace(b"\n", b"\r"),
    "no last newline": lambda data: data.removesuffix(b"\n"),
    "a blank first line": lambda data: b"\r\n" + data,
    "blanks at the end of lines": lambda data: data.replace(b"\n", b" \t\n"),
}
SECRET_ENCODINGS = ENCODINGS | {
    "a non-breaking space": lambda data: data.replace(b"\n", b"\xc2\xa0\n"),
    "a blank before it": lambda data: b" " + data,
    "an unseen letter": lambda data: "\u200e".encode() + data,
}


def write_secret(file: Path, data: bytes) -> Path:
    file.unlink(missing_ok=True)
    file.touch(0o600)
    file.write_bytes(data)
    return file


@pytest.mark.parametrize("example", EXAMPLES, ids=lambda file: file.name)
@pytest.mark.parametrize("encoding", ENCODINGS)
def test_settings_load_identically_in_any_encoding_or_line_ending(example: Path, encoding: str, tmp_path: Path) -> None:
    other = tmp_path / example.name
    other.write_bytes(ENCODINGS[encoding](example.read_bytes()))
    assert EXAMPLES[example](other) == EXAMPLES[example](example)


@pytest.mark.parametrize("encoding", SECRET_ENCODINGS)
def test_secrets_load_identically_in_any_encoding_or_line_ending(encoding: str, tmp_path: Path) -> None:
    def file(content: str) -> Path:
        return write_secret(tmp_path / "secret", SECRET_ENCODINGS[encoding](content.encode() + b"\n"))

    assert access.load_password(str(file("correct horse"))) == "correct horse"
    assert settings.read_line(file("a-broker's-password")) == "a-broker's-password"
    assert controller_loader.read_fleet_key(file("ab" * 32)) == b"\xab" * 32
    assert channel_url(Channel(name="phone", url_file=str(file("json://10.0.0.1/x")))) == "json://10.0.0.1/x"


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_keys_load_identically_in_any_encoding_or_line_ending(encoding: str, tmp_path: Path) -> None:
    class Named:
        keys_file = str(
            write_secret(tmp_path / "k", ENCODINGS[encoding](f'node = "{"ab" * 32}"\nprobe = "{"cd" * 32}"\n'.encode()))
        )

    assert agent_loader.load_keys(Named) == (b"\xab" * 32, b"\xcd" * 32)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b'a = 1\nsite = "Z\xfcrich"\n', "line 2 is not valid UTF-8: save the file as UTF-8"),
        (b"\0" * 45, "line 1 contains NUL bytes: the file is corrupt"),
        (b"a = 1\r\n\0\0\0\0\0", "line 2 contains NUL bytes: the file is corrupt"),
        (
            "a = 1\nsite = “home”\n".encode(),
            'line 2, column 8); the line contains the character “left double quotation mark”: type "',
        ),
        ('site = "home”\n'.encode(), "“right double quotation mark”"),
        ("\u00a0\u00a0a = 1\n".encode(), "“no-break space”: type a normal space"),
        ("a = 1\n\ufeffb = 2\n".encode(), "“zero width no-break space”"),
        ("a = –1\n".encode(), "“en dash”: type -"),
        (b"#" * text.MAX_BYTES + b"\n", "is larger than 1048576 bytes"),
    ],
)
def test_error_about_an_unreadable_settings_file_explains_how_to_fix_it(
    data: bytes, message: str, tmp_path: Path
) -> None:
    file = tmp_path / "agent.toml"
    file.write_bytes(data)
    with pytest.raises(ConfigError) as error:
        settings.read_toml(file)
    assert str(error.value).startswith(f"{file}: ")
    assert message in str(error.value)


def test_file_read_errors_never_contain_the_secret(tmp_path: Path) -> None:
    password = "Tr0ub4dor"
    for data in (f"{password}\xfc".encode("latin-1"), f"{password}\0".encode()):
        for read in (access.load_password, lambda file: controller_loader.read_fleet_key(Path(file))):
            with pytest.raises(ConfigError) as error:
                read(str(write_secret(tmp_path / "secret", data)))
            assert password not in str(error.value)
    assert password not in settings.format_value(f"mqtt://pi:{password}@10.0.0.1")


def test_invisible_characters_are_escaped_in_error_messages() -> None:
    assert settings.format_value("home\u00a0") == r'"home\u00a0"'


@pytest.mark.slow
def test_password_with_a_trailing_space_also_matches_a_hash_from_an_older_release() -> None:
    # Release 0.1 included a trailing space from the password file in the hash.
    old = passwords._HASHER.hash(b"correct horse ")
    assert passwords.verify_password("correct horse ", old)
    new = passwords.hash_password("correct horse ")
    assert passwords.verify_password("correct horse", new)
    assert passwords.verify_password("correct horse ", new)
    assert not passwords.verify_password("correcthorse", new)


def test_check_config_also_validates_referenced_files(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    example = (
        (ROOT / "agent/vagus_agent/examples/agent.toml")
        .read_text()
        .replace("/etc/vagus/agent", str(tmp_path))
        .replace("/etc/vagus", str(tmp_path))
    )
    (tmp_path / "agent.toml").write_text(example)
    write_secret(tmp_path / "keys.toml", f'node = "{"ab" * 32}"\nprobe = "{"cd" * 32}"\n'.encode())
    write_secret(tmp_path / "mqtt-password", b"pass\xfcword\n")
    (tmp_path / "ca.pem").write_bytes(b"0\x82\x01")
    assert main(["check-config", "--config", str(tmp_path / "agent.toml")]) == 2
    errors = capsys.readouterr().err.splitlines()
    prefix = f"vagus-agent: {tmp_path}/agent.toml: mqtt"
    assert errors[0].startswith(f"{prefix}.password_file: {tmp_path}/mqtt-password: line 1 is not valid UTF-8: save ")
    assert errors[1].startswith(f"{prefix}: {tmp_path}/ca.pem is not a PEM file")
    assert len(errors) == 2


# --- Paths that are not regular files --------------------------------------------------------------------------------


def test_non_regular_settings_file_fails_quickly_with_clear_error(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "dangling").symlink_to("/nowhere/at/all")
    (tmp_path / "round").symlink_to("round")
    expected = {
        tmp_path: "is a directory, not a file",
        tmp_path / "pipe": "is a pipe with no writer",
        tmp_path / "dangling": "is a symlink to /nowhere/at/all, which does not exist",
        tmp_path / "round": "is a symlink loop",
        tmp_path / "nothing": "does not exist",
        Path("/dev/zero"): "is a device, not a file",
    }
    for file, message in expected.items():
        with pytest.raises(ConfigError) as error:
            settings.read_toml(file)
        assert str(error.value) == f"{file}: {message}"


def test_a_pipe_is_read_to_its_end() -> None:
    """A shell's `<(command)` creates such a pipe, and its writer may be slow."""
    reading, writing = os.pipe()

    def write() -> None:
        with open(writing, "wb", buffering=0) as stream:
            stream.write(b"a-token-of-")
            time.sleep(0.05)
            stream.write(b"some-length\n")

    writer = threading.Thread(target=write, daemon=True)
    writer.start()
    with open(reading):
        assert settings.read_line(Path(f"/dev/fd/{reading}")) == "a-token-of-some-length"
    writer.join(5)


def test_config_can_be_passed_by_shell_process_substitution() -> None:
    example = ROOT / "agent/vagus_agent/examples/agent.toml"
    result = subprocess.run(
        ["bash", "-c", f"{sys.executable} -m vagus_agent check-config --no-files --config <(cat {example})"],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert ": valid: " in result.stdout, result.stderr
