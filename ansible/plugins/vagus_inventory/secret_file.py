"""Reads and writes the secrets file on the Ansible control machine.

The file is YAML with mode 0600. It is replaced atomically, and an encrypted file stays encrypted.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final, Protocol

import yaml

from vagus_runtime import durable

# The secrets go into a hidden folder, which Ansible does not load as inventory. A .gitignore keeps it out of Git.
_FOLDER: Final = ".vagus"
_DEFAULT_PATH: Final = f"{_FOLDER}/secrets.yml"
# Name of the secrets file in fleets that were created with release 0.1.
_LEGACY_PATH: Final = "vagus-secrets.yml"
_HEADER: Final = (
    "# vagus: the secrets of one fleet. Anyone who has them controls the fleet. Back this file up on another machine, "
    "and\n"
    "# encrypt it with `ansible-vault encrypt`; the playbooks keep it encrypted.\n"
)


class Vault(Protocol):
    def encrypt(self, plaintext: str) -> bytes: ...


class SecretsFileError(Exception):
    """The secrets file cannot be used. The message gives the reason and a fix, but never the file's contents."""


def locate(folders: Iterable[Path], configured: str) -> Path:
    """Return the path of the secrets file for an inventory in `folders`.

    `configured` is `vagus_secrets_file`, or "" if that is not set.
    """
    names = [configured] if configured else [_DEFAULT_PATH, _LEGACY_PATH]
    files = list(dict.fromkeys(folder / Path(name).expanduser() for folder in folders for name in names))
    existing = [file for file in files if _exists(file)]
    if len(existing) > 1:
        raise SecretsFileError(
            f"{existing[0]} and {existing[1]} both contain secrets: remove the one that does not belong to this fleet"
        )
    return existing[0] if existing else files[0]


def _exists(file: Path) -> bool:
    try:
        file.stat()
    except (FileNotFoundError, NotADirectoryError):
        return False
    except OSError as error:
        raise SecretsFileError(f"{file}: cannot be read: {error.strerror}") from None
    return True


def read_text(file: Path) -> str:
    """Return the raw contents of the secrets file, or "" if it does not exist."""
    try:
        with file.open() as stream:
            mode = stat.S_IMODE(os.fstat(stream.fileno()).st_mode)
            if mode & 0o077:
                raise SecretsFileError(f"{file}: mode {mode:04o} is too open for secrets: chmod 600 {file}")
            return stream.read()
    except FileNotFoundError:
        return ""
    except (OSError, UnicodeDecodeError) as error:
        raise SecretsFileError(f"{file}: cannot be read: {error}") from None


def parse(file: Path, content: str) -> dict[str, Any]:
    """Parse the contents of the secrets file. A key without a value counts as missing."""
    try:
        secrets = yaml.safe_load(content)
    except yaml.YAMLError as error:
        mark = getattr(error, "problem_mark", None)
        where = f" at line {mark.line + 1}" if mark else ""
        raise SecretsFileError(f"{file}: is not valid YAML{where}; encrypt the whole file, not single values") from None
    if secrets is None:
        return {}
    if not isinstance(secrets, dict):
        raise SecretsFileError(f"{file}: must be a table of secrets")
    return {name: value for name, value in secrets.items() if value is not None}


def write(file: Path, secrets: dict[str, Any], vault: Vault | None) -> None:
    content = _HEADER + yaml.dump(secrets, Dumper=_Dumper, sort_keys=True, width=200)
    data = vault.encrypt(content) if vault is not None else content.encode()
    # Write to a symlink's target, so that the symlink is not replaced.
    target = file.resolve()
    try:
        target.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        durable.write(target, data)
    except OSError as error:
        raise SecretsFileError(
            f"{file}: cannot be written: {error.strerror}; set vagus_secrets_file to another path"
        ) from None


def add_gitignore(file: Path) -> None:
    """Add a .gitignore to the `.vagus` folder, to keep the secrets out of the inventory's repository."""
    gitignore = file.parent / ".gitignore"
    if file.parent.name == _FOLDER and not gitignore.exists():
        gitignore.write_text("*\n")


class _Dumper(yaml.SafeDumper):  # type: ignore[misc]
    """A YAML dumper that writes multi-line strings, such as keys and certificates, as literal blocks."""


_Dumper.add_representer(
    str,
    lambda dumper, value: dumper.represent_scalar("tag:yaml.org,2002:str", value, style="|" if "\n" in value else None),
)
