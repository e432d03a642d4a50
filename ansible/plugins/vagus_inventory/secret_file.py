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
_OWN: Final = f"{_FOLDER}/secrets.yml"
# Name of the secrets file in fleets that were created with release 0.1.
_BESIDE: Final = "vagus-secrets.yml"
_HEAD: Final = (
    "# vagus: the secrets of one fleet. Anyone who has them controls the fleet. Back this file up on another machine, "
    "and\n"
    "# encrypt it with `ansible-vault encrypt`; the playbooks keep it encrypted.\n"
)


class Vault(Protocol):
    def encrypt(self, plaintext: str) -> bytes: ...


class Unusable(Exception):
    """The secrets file cannot be used. The message gives the reason and a fix, but never the file's contents."""


def place(folders: Iterable[Path], given: str) -> Path:
    """Return the path of the secrets file for an inventory in `folders`.

    `given` is `vagus_secrets_file`, or "" if that is not set.
    """
    names = [given] if given else [_OWN, _BESIDE]
    files = list(dict.fromkeys(folder / Path(name).expanduser() for folder in folders for name in names))
    there = [file for file in files if _is_there(file)]
    if len(there) > 1:
        raise Unusable(
            f"{there[0]} and {there[1]} both contain secrets: remove the one that does not belong to this fleet"
        )
    return there[0] if there else files[0]


def _is_there(file: Path) -> bool:
    try:
        file.stat()
    except (FileNotFoundError, NotADirectoryError):
        return False
    except OSError as error:
        raise Unusable(f"{file}: cannot be read: {error.strerror}") from None
    return True


def text(file: Path) -> str:
    """Return the raw contents of the secrets file, or "" if it does not exist."""
    try:
        with file.open() as stream:
            mode = stat.S_IMODE(os.fstat(stream.fileno()).st_mode)
            if mode & 0o077:
                raise Unusable(f"{file}: mode {mode:04o} is too open for secrets: chmod 600 {file}")
            return stream.read()
    except FileNotFoundError:
        return ""
    except (OSError, UnicodeDecodeError) as error:
        raise Unusable(f"{file}: cannot be read: {error}") from None


def parsed(file: Path, content: str) -> dict[str, Any]:
    """Parse the contents of the secrets file. A key without a value counts as missing."""
    try:
        secrets = yaml.safe_load(content)
    except yaml.YAMLError as error:
        mark = getattr(error, "problem_mark", None)
        where = f" at line {mark.line + 1}" if mark else ""
        raise Unusable(f"{file}: is not valid YAML{where}; encrypt the whole file, not single values") from None
    if secrets is None:
        return {}
    if not isinstance(secrets, dict):
        raise Unusable(f"{file}: must be a table of secrets")
    return {name: value for name, value in secrets.items() if value is not None}


def write(file: Path, secrets: dict[str, Any], vault: Vault | None) -> None:
    content = _HEAD + yaml.dump(secrets, Dumper=_Dumper, sort_keys=True, width=200)
    data = vault.encrypt(content) if vault is not None else content.encode()
    # Write to a symlink's target, so that the symlink is not replaced.
    target = file.resolve()
    try:
        target.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        durable.write(target, data)
    except OSError as error:
        raise Unusable(f"{file}: cannot be written: {error.strerror}; set vagus_secrets_file to another path") from None


def hide(file: Path) -> None:
    """Add a .gitignore to the `.vagus` folder, to keep the secrets out of the inventory's repository."""
    ignored = file.parent / ".gitignore"
    if file.parent.name == _FOLDER and not ignored.exists():
        ignored.write_text("*\n")


class _Dumper(yaml.SafeDumper):  # type: ignore[misc]
    """A YAML dumper that writes multi-line strings, such as keys and certificates, as literal blocks."""


_Dumper.add_representer(
    str,
    lambda dumper, value: dumper.represent_scalar("tag:yaml.org,2002:str", value, style="|" if "\n" in value else None),
)
