"""Lists the controller's state files, apart from its databases. Add each new state file here."""

from __future__ import annotations

from vagus_controller.accounts import files as accounts
from vagus_controller.checks import store as checks
from vagus_controller.config import Config
from vagus_controller.joining import profile_store, registry_file, shared_lines_file
from vagus_controller.notify import resolver
from vagus_controller.settings import files as settings
from vagus_controller.storage.formats import fallback_file
from vagus_controller.storage.state_file import StateFile


def all_files(config: Config) -> list[StateFile]:
    """Return every file that the controller may have written. This call blocks."""
    folder = config.http.accounts.absolute()
    versioned = (
        (settings.settings_file(folder), settings.VERSION),
        (accounts.accounts_file(folder), accounts.VERSION),
        (accounts.sessions_file(folder), accounts.VERSION),
    )
    return [
        *(each for file, version in versioned for each in (file, fallback_file(file, version))),
        *((registry_file.state_file(folder), shared_lines_file.state_file(folder)) if config.join else ()),
        profile_store.state_file(folder),
        checks.state_file(folder),
        *settings.url_files(folder),
        accounts.token_file(config.http.token_file),
        accounts.first_password_file(folder),
        resolver.cache_file(folder / resolver.FILE_NAME),
    ]
