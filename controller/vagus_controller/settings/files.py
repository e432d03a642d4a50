"""The files of the stored settings: `settings.json`, and one file for each URL in `channels`."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from vagus_controller.settings.additions import Additions
from vagus_controller.settings.stored_format import SettingsDocument
from vagus_controller.storage import formats
from vagus_controller.storage.copies import copied_names
from vagus_controller.storage.state_file import StateFile
from vagus_runtime import text
from vagus_runtime.settings import ConfigError

SETTINGS_FILE: Final = "settings.json"
URLS_DIRECTORY: Final = "channels"
# The format version of settings.json, which stores some of the tables that `config.py` defines. After a rollback, the
# previous release must still read this file. So do not raise the version, and add nothing that the previous release
# rejects: put new data into a new file. See docs/contributing/formats.md.
VERSION: Final = 1


def settings_file(folder: Path) -> StateFile:
    validate = formats.document_validator(SettingsDocument, VERSION, "kept")
    return StateFile(folder, SETTINGS_FILE, validate, is_permanent=True)


def url_file(folder: Path, name: str) -> StateFile:
    return StateFile(folder, f"{URLS_DIRECTORY}/{name}", formats.validate_line, is_editable=True)


def url_files(folder: Path) -> list[StateFile]:
    """Return the URL files, including those of which only the second copy is left."""
    prefix = f"{URLS_DIRECTORY}."
    names = {name.removeprefix(prefix) for name in copied_names(folder) if name.startswith(prefix)}
    with suppress(OSError):
        names.update(name for name in os.listdir(folder / URLS_DIRECTORY) if not name.startswith("."))
    return [url_file(folder, name) for name in sorted(names)]


def read_urls(folder: Path, additions: Additions) -> dict[str, str]:
    """Return the URLs of the channels and the heartbeat by their `url_file`, without those that cannot be read."""
    urls = {}
    for table in filter(None, (*additions.channels, additions.heartbeat)):
        with suppress(ConfigError, text.UnusableFile):
            if table.url_file and (data := url_file(folder, Path(table.url_file).name).read()):
                urls[table.url_file] = text.first_line(text.decode(data))
    return urls


def intact_settings(remains: bytes) -> SettingsDocument:
    """Return the newest version in a damaged settings.json, if the file is intact from there to its end.

    An older version is no substitute, because it may have a channel or a rule that the owner has removed.
    """
    _, start, rest = remains.rpartition(b'{"number":')
    with suppress(ValueError):
        document = formats.parse(b'{"kept":[' + start + rest, SettingsDocument)
        if len(document.kept) == 1:
            return document
    return SettingsDocument()
