"""Applies an installation plan to a machine, or only lists the changes that the plan would make.

A run can be interrupted and repeated safely. Before the installer changes a file, it records in installed.json which
service will need a restart. If the run is interrupted before that restart, the next run restarts the service.
"""

from __future__ import annotations

import os
import signal
import stat
import tempfile
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import KW_ONLY, dataclass, field
from pathlib import Path
from typing import Final, Literal, NamedTuple

from vagus_install import record as records
from vagus_install.machine import (
    ACCESS,
    CURRENT,
    ETC,
    ETCD_TOML,
    K3S_DROP_IN,
    UNITS,
    InstallError,
    InstallPlan,
    PlannedFile,
)
from vagus_install.record import InstallRecord, digest
from vagus_install.system import LocalSystem
from vagus_runtime import durable

# Hashes of the systemd units and mosquitto.conf that releases 0.1 and 0.2 installed. Those releases did not record what
# they wrote, so these hashes are the only way to recognize their files as unedited.
_LEGACY_DIGESTS: Final = frozenset(
    {
        *("371a2857f67cbae2", "eb72486945ba23e0", "291369bc3152f168", "8cf2caf88a292363", "c2e24b8e17739ea9"),
        *("4e3de83d43334d12", "89598f1c36928ecb", "45ffcef6b9442b14", "ee7327e01d2b7bdd", "0ee3085fa536906f"),
        *("3d3d05784e52c020", "50bd495a04ac9dd7"),
    }
)
# No inventory describes these files, so they keep the user's edits under Ansible too.
_NEVER_FORCED: Final = (ETCD_TOML, K3S_DROP_IN)

ChangeKind = Literal[
    "add user", "create", "update", "set owner", "delete", "keep", "start", "restart", "reload", "stop", "run"
]


class InstallChange(NamedTuple):
    """One change to the machine.

    `before` and `after` hold the old and the new content of a file, unless the file is secret. The kind "keep" means
    that a file is left alone because the user edited it.
    """

    kind: ChangeKind
    subject: str
    before: str = ""
    after: str = ""

    def __str__(self) -> str:
        return f"keep {self.subject}: it has your edits" if self.kind == "keep" else f"{self.kind} {self.subject}"


@dataclass(eq=False)
class InstallRun:
    """One installer run, which applies plans and collects the changes.

    With `check`, nothing is changed (a dry run). With `force`, files are overwritten even if the user edited them.
    With `brief`, only the commands that change other programs and the files that keep their edits are printed.
    """

    system: LocalSystem
    _: KW_ONLY
    check: bool = False
    force: bool = False
    brief: bool = False
    echo: Callable[[str], object] = lambda _: None
    changes: list[InstallChange] = field(default_factory=list, init=False)

    def record_change(self, change: InstallChange) -> bool:
        """Record and print a change. Return whether to carry it out, which is False in a dry run."""
        # Ansible would count a kept file as a change in every run.
        if change not in self.changes and not (self.force and change.kind == "keep"):
            self.changes.append(change)
            if not self.brief or change.kind in ("run", "keep"):
                self.echo(f"  {change}")
        return not self.check

    def apply(
        self, plan: InstallPlan, *, restart: Collection[str] = (), reload: Collection[str] = (), wait: str = ""
    ) -> None:
        """Create the plan's users and files, then start, restart or reload its systemd units.

        Units in `restart` and `reload` are restarted or reloaded even if no file changes. The unit named by `wait` is
        not started or restarted until a later call.
        """
        system = self.system
        with nullcontext(records.read(system.path(ETC))) if self.check else records.edit(system) as record:
            record.ansible = sorted({*record.ansible, *(plan.users if self.force else ())})
            for user in plan.users:
                self.add_user(user)
            file_changes = [(file, change) for file in plan.files if (change := self._diff(file, record))]
            file_changes += [(file, change) for file in plan.obsolete if (change := self._diff_obsolete(file, record))]
            changed = [file for file, change in file_changes if change.kind in ("create", "update", "delete")]
            record.pending = (
                dict.fromkeys((*reload, *(file.reload for file in changed if file.reload)), "reload")
                | record.pending
                | dict.fromkeys((*restart, *(file.restart for file in changed if file.restart)), "restart")
            )
            for file in changed:
                if file.existing == "edits" and file.content:
                    record.written[file.path] = [*record.written.get(file.path, ())[-1:], digest(file.content)]
            if not self.check:
                records.save(system.path(ETC), record)
            for file, change in file_changes:
                if self.record_change(change):
                    self._apply_change(file, change)
            if not self.check and (record.pending or any(file.path.startswith(UNITS) for file in changed)):
                system.run("systemctl", "daemon-reload")
            for unit in dict.fromkeys((*plan.units, *record.pending)):
                if unit != wait:
                    self._sync_unit(unit, record.pending.get(unit, ""), wanted=unit in plan.units)
                    record.pending.pop(unit, None)

    def add_user(self, user: str) -> None:
        system = self.system
        if system.ids(user, user) is None and self.record_change(InstallChange("add user", user)):
            system.run("groupadd", "--system", "--force", user)
            if system.ids(user, user) is None:
                no_login_options = ("--no-create-home", "--home-dir", "/nonexistent", "--shell", "/usr/sbin/nologin")
                system.run("useradd", "--system", "--gid", user, *no_login_options, user)

    def stop(self, unit: str) -> None:
        """Stop and disable a systemd unit."""
        if any(self._unit_state(unit)) and self.record_change(InstallChange("stop", unit)):
            self.system.run("systemctl", "stop", unit)
            self.system.call("systemctl", "disable", "--quiet", unit)
        if not self.check:
            self.system.call("systemctl", "reset-failed", unit)

    @contextmanager
    def stopped(self, unit: str) -> Iterator[None]:
        """Stop a running unit for the length of a block, and start it again even if the block fails.

        Ctrl-C, a lost terminal and SIGTERM take effect only afterwards. The block's commands inherit that protection.
        """
        pauses = self._unit_state(unit)[0] and not self.check
        with ExitStack() as undo:
            if pauses:
                mask = signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGINT, signal.SIGHUP, signal.SIGTERM))
                undo.callback(signal.pthread_sigmask, signal.SIG_SETMASK, mask)
                undo.callback(self.system.call, "systemctl", "start", unit)
                self.system.run("systemctl", "stop", unit)
            yield

    def is_enabled(self, unit: str) -> bool:
        return self._unit_state(unit)[1]

    def validate(self, program: str, path: str, settings: str) -> None:
        """Check new settings with the program's `check-config` command before they are written. Raises InstallError."""
        if self.check or settings == self.system.read(path):
            return
        with tempfile.TemporaryDirectory(prefix="vagus-") as folder:
            file = Path(folder, "settings.toml")
            file.write_text(settings, encoding="utf-8", errors="surrogateescape")
            result = self.system.call(f"{CURRENT}/bin/{program}", "check-config", "--no-files", "--config", str(file))
        if result.returncode != 0:
            raise InstallError(f"{path} was not changed: {result.stderr.replace(f'{file}: ', '').strip()}")

    def is_edited(self, path: str, record: InstallRecord) -> bool:
        """Return whether the user has edited an existing file.

        A systemd unit also counts as unedited if it equals the example unit of any installed release. Upgrades and
        rollbacks copy their units from those examples.
        """
        content, name = self.system.read(path) or "", os.path.basename(path)
        is_forced = self.force and path not in _NEVER_FORCED
        if is_forced or digest(content) in (*_LEGACY_DIGESTS, *record.written.get(path, ())):
            return False
        examples = self.system.glob(f"/opt/vagus/releases/*/lib/python3*/site-packages/vagus_*/examples/{name}")
        return not any(example.read_text() == content for example in examples)

    def _diff(self, file: PlannedFile, record: InstallRecord) -> InstallChange | None:
        path = self.system.path(file.path)
        after = "" if file.secret else file.content or ""
        if not os.path.lexists(path):
            return InstallChange("create", file.path, "", after)
        before = self.system.read(file.path)
        if before != file.content and file.existing != "keep":
            if file.existing == "edits" and self.is_edited(file.path, record):
                return InstallChange("keep", file.path)
            return InstallChange("update", file.path, "" if file.secret else before or "", after)
        if file.existing == "edits" and not self.force:
            return None
        info = path.stat()
        wanted = self.system.ids(file.owner, file.group), file.mode
        same = wanted == ((info.st_uid, info.st_gid), stat.S_IMODE(info.st_mode))
        return None if same else InstallChange("set owner", file.path)

    def _diff_obsolete(self, file: PlannedFile, record: InstallRecord) -> InstallChange | None:
        if not self.system.path(file.path).exists() or (file.existing == "edits" and self.is_edited(file.path, record)):
            return None
        return InstallChange("delete", file.path)

    def _apply_change(self, file: PlannedFile, change: InstallChange) -> None:
        path, owner = self.system.path(file.path), self.system.ids(file.owner, file.group)
        if change.kind == "keep":
            return
        if change.kind == "delete":
            path.unlink()
            return
        if owner is None:
            raise InstallError(f"{file.path} needs the user {file.group}, which does not exist")
        for folder in reversed(path.parents):
            if not folder.exists():
                folder.mkdir()
                folder.chmod(0o755)
        if file.content is None or change.kind == "set owner":
            if not path.exists():
                path.mkdir(0o700)
            os.chown(path, *owner)
            path.chmod(file.mode)
        else:
            durable.write(path, file.content.encode(errors="surrogateescape"), file.mode, owner)

    def _unit_state(self, unit: str) -> tuple[bool, bool]:
        """Return whether a unit is running and whether it is enabled."""
        lines = self.system.call("systemctl", "show", "--property=ActiveState,UnitFileState", unit).stdout.splitlines()
        properties = {key: value for key, _, value in (line.partition("=") for line in lines)}
        running = properties.get("ActiveState", "inactive") not in ("inactive", "failed")
        return running, properties.get("UnitFileState") == "enabled"

    def _sync_unit(self, unit: str, pending: str, *, wanted: bool) -> None:
        running, enabled = self._unit_state(unit)
        verbs: list[ChangeKind] = []
        if wanted and not (enabled and (running or unit == ACCESS)):
            verbs.append("start")
        if running and pending:
            verbs.append("restart" if pending == "restart" else "reload")
        for verb in verbs:
            if self.record_change(InstallChange(verb, unit)):
                command = ("enable", "--quiet", "--now") if verb == "start" else (verb,)
                self.system.run("systemctl", *command, unit)
