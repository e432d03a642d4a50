"""The stored settings as a table that controllers share, and that a restore merges."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from vagus_controller.models.row_facts import SettingsFacts
from vagus_controller.settings import entries
from vagus_controller.settings.additions import Additions
from vagus_controller.settings.files import URLS_DIRECTORY, VERSION, settings_file, url_file, url_files
from vagus_controller.settings.store import SettingsStore
from vagus_controller.settings.stored_format import DecodedSettings, SettingsDocument, decode
from vagus_controller.storage import formats, stamps
from vagus_controller.storage.stamped_exchange import StampedExchange
from vagus_controller.storage.tables import Mailbox, Restored, Restoring, TableStatus, TableStore, differing
from vagus_runtime.settings import ConfigError

_HEARTBEAT: Final = "heartbeat"


class SettingsTable(TableStore):
    def __init__(self, store: SettingsStore) -> None:
        self.store = store
        self._exchange = StampedExchange(store.adopt, store.export)

    def status(self) -> TableStatus:
        unread = "".join(self.store.problems)
        return TableStatus(not unread, unread or self.store.save_error, [*self.store.notes, *self._exchange.notes])

    @property
    def is_saved(self) -> bool:
        return not self.store.save_error

    async def flush(self) -> None:
        await self.store.flush()

    def read(self) -> None:
        self.store.read()

    def on_read(self) -> None:
        self.store.reload(self.store.file_config)

    def exchange(self, mailbox: Mailbox) -> None:
        if mailbox.is_shared and (history := self.store.shared_history) is not None:
            self._exchange.tick(mailbox, history)


def keep_newer(restoring: Restoring) -> Restored:
    """Merge the backup's settings into this machine's, as if they came from another controller."""
    folder = restoring.folder.absolute()
    file = settings_file(folder)
    here = decode(formats.read_document(file, SettingsDocument, VERSION) or SettingsDocument())
    data = restoring.backed_up(file)
    backup = decode(formats.parse(data, SettingsDocument)) if data else DecodedSettings()
    history, earlier = here.history, backup.history.current
    before, present = _marks(earlier), _marks(history.current)
    if not (history.kept or history.mutes or restoring.wanted):
        return Restored(recovered=[*before])
    local, old = entries.as_copy(history, {}), entries.as_copy(backup.history, {})
    if history.stamps:
        # An entry that could not be read was not removed.
        local = local.without({key for key, each in history.stamps.keys.items() if each.parts} - local.entries.keys())
    merged = stamps.merge(local, old).copy
    wanted = [name for name in before if restoring.wants(name)]
    # The heartbeat has no stamps, because each controller has its own. Its versions show whether it was removed.
    is_decided = history.number > len(history.kept) or any(each.additions.heartbeat for each in history.kept)
    heartbeat = history.current.heartbeat if is_decided and _HEARTBEAT not in wanted else earlier.heartbeat
    additions, mutes = entries.from_entries(
        merged.entries | {key: entry for key, entry in old.entries.items() if key in wanted},
        replace(history.current, heartbeat=heartbeat),
        folder / URLS_DIRECTORY,
    )
    if (after := _marks(additions)) != present:
        at, what = restoring.now_ms / 1000, "settings restored from a backup"
        history = history.with_version(additions, at=at, who="vagus", what=what, facts=SettingsFacts())
    history = entries.with_stamps(replace(history, mutes=mutes), merged.stamps, restoring.now_ms)
    files = {**_url_files(restoring, additions), file.path: here.encode(history)}
    left_out = dict.fromkeys(differing(before, after), ())
    return Restored(files, differing(after, before), left_out, sorted(after.keys() - present.keys()), wanted)


def _url_files(restoring: Restoring, additions: Additions) -> dict[Path, bytes]:
    """Return this machine's URL files, which earlier versions need too, and the backup's for those that it lacks."""
    folder, files = restoring.folder.absolute(), {}
    needed = (Path(each.url_file).name for each in (*additions.channels, additions.heartbeat) if each and each.url_file)
    for file in (*url_files(folder), *(url_file(folder, name) for name in needed)):
        files[file.path] = restoring.backed_up(file)
        with suppress(ConfigError):
            files[file.path] = file.read() or files[file.path]
    return {path: data for path, data in files.items() if data}


def _marks(additions: Additions) -> dict[str, object]:
    heartbeat = {_HEARTBEAT: additions.heartbeat} if additions.heartbeat else {}
    return {**stamps.marks(entries.as_entries(additions)), **heartbeat}
