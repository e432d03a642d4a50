"""`vagus-controller restore FILE --only ENTRY`: sets some settings, checks or profiles as they are in a backup."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from vagus_controller.joining.provision import Printer
from vagus_controller.maintenance import machine, newer_state
from vagus_controller.maintenance.restore import RestorePlan, plan_restore
from vagus_controller.models.records import Refused
from vagus_controller.recovery.catalog import TABLES
from vagus_controller.storage.state_file import StateFile
from vagus_controller.storage.tables import Restored
from vagus_install.machine import CONTROLLER


def bring_back(file: Path, wanted: Sequence[str], echo: Printer) -> None:
    """Raises `Refused`, `ConfigError` and `OSError`."""
    with file.open("rb") as stream:
        plan = plan_restore(stream, file, "")
    if not (plan.unused_settings and newer_state.is_same_fleet(plan.files)):
        raise Refused(f"nothing was changed: {file} is not a backup of this controller. Restore it without --only")
    for name in wanted:
        if not _tables_with(plan, [name]):
            raise Refused(
                f"nothing was changed: the backup has no setting, check or profile named {name!r}. Use a name such "
                "as 'check NAS' or 'check *'. For a user, token, node or line, use the command that `restore` printed"
            )
    machine.require_writable(plan.config.http.accounts)
    try:
        machine.stop(CONTROLLER)
        for result in _tables_with(plan, wanted):
            for path, data in result.files.items():
                with machine.as_owner_of(folder := plan.config.http.accounts.absolute()):
                    path.parent.mkdir(mode=0o700, exist_ok=True)
                    StateFile(folder, str(path.absolute().relative_to(folder)), len).write(data)
            echo(f"Now as in the backup: {', '.join(result.brought_back)}")
    finally:
        machine.systemctl("start", CONTROLLER)


def _tables_with(plan: RestorePlan, wanted: Sequence[str]) -> list[Restored]:
    restoring = plan.restoring._replace(wanted=wanted)
    with machine.as_owner_of(restoring.folder):
        results = [table.keep_newer(restoring) for table in TABLES if table.is_used(plan.config)]
    return [result for result in results if result.brought_back]
