"""The secrets file on the control machine: YAML, mode 0600, replaced at once or not at all; encrypted if it was."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final, Protocol

import yaml

from vagus_runtime import durable

# Ansible reads no hidden folder of an inventory, and its .gitignore keeps it out of the repository.
_FOLDER: Final = ".vagus"
_OWN: Final = f"{_FOLDER}/secrets.yml"
# Where fleets of release 0.1 have it.
_BESIDE: Final = "vagus-secrets.yml"
_HEAD: Final = (
    "# vagus: the secrets of one fleet. Anyone who has them controls the fleet. Back this file up on another machine, "
    "and\n"
    "# encrypt it with `ansible-vault encrypt`; the playbooks keep it encrypted.\n"
)


class Vault(Protocol):
    def encrypt(self, plaintext: str) -> bytes: ...


class Unusable(Exception):
    """Why the file cannot be used, and what to do. Shows nothing of its contents."""


def place(folders: Iterable[Path], given: str) -> Path:
    """The file of a fleet whose inventory is in `folders`. `given`: vagus_secrets_file, "" where it is left out."""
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
    """The file as it is; "" when there is none."""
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
    """The secrets in it. What has a name and nothing more (its lines were taken out) is not there."""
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
    # A link stays one.
    target = file.resolve()
    try:
        target.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        durable.write(target, data)
    except OSError as error:
        raise Unusable(f"{file}: cannot be written: {error.strerror}; set vagus_secrets_file to another path") from None


def hide(file: Path) -> None:
    """Keeps a folder of our own out of the repository that the inventory may be in."""
    ignored = file.parent / ".gitignore"
    if file.parent.name == _FOLDER and not ignored.exists():
        ignored.write_text("*\n")


class _Dumper(yaml.SafeDumper):  # type: ignore[misc]
    """Keys and certificates line by line."""


_Dumper.add_representer(
    str,
    lambda dumper, value: dumper.represent_scalar("tag:yaml.org,2002:str", value, style="|" if "\n" in value else None),
)
