"""Provides the bundled example settings and systemd units for each program's `example` command."""

from __future__ import annotations

from pathlib import Path

from vagus_runtime.settings import ConfigError


def text(folder: Path, name: str | None) -> str:
    """Return the example called `name`, or a list of all examples if `name` is None. Raises ConfigError."""
    files = {file.name: file for file in sorted(folder.iterdir())}
    if name is None:
        width = max(map(len, files))
        return "".join(f"{file_name:{width}}  {_title(file)}\n" for file_name, file in files.items())
    if name not in files:
        raise ConfigError([f"{name}: no such example; available: {', '.join(files)}"])
    return files[name].read_text()


def _title(file: Path) -> str:
    with file.open() as stream:
        return stream.readline().removeprefix("# ").strip()
