"""Lets the broker use its own folders where AppArmor confines mosquitto to the package's, as on Ubuntu.

The rules go into the profile's file for local additions, between two markers. The owner's lines there stay.
"""

from __future__ import annotations

import re
import stat
import sys
from typing import Final

from vagus_install.apply import InstallChange, InstallRun
from vagus_install.machine import BROKER, ETC, UNITS
from vagus_install.system import LocalSystem
from vagus_runtime import durable

_FOLDER: Final = "/etc/apparmor.d"
_PROFILES: Final = ("mosquitto", "usr.sbin.mosquitto")
_LOADED_PROFILES: Final = "/sys/kernel/security/apparmor/profiles"

_BEGIN: Final = "# BEGIN vagus"
_END: Final = "# END vagus"
# Marks a file that uninstalling may delete. An empty file from a package must stay, because a profile may require it.
_CREATED: Final = " (which created this file)"
# The unit's trial run of a possibly damaged database has its settings in /run.
_RULES: Final = (f"{ETC}/broker/** r,", f"/var/lib/{BROKER}/{{,**}} rwk,", f"/run/{BROKER}/* r,")
_BLOCK: Final = re.compile(rf"^{_BEGIN}.*?(?:^{_END}$\n?|\Z)", re.MULTILINE | re.DOTALL)

_DROP_IN: Final = f"{UNITS}/{BROKER}.service.d/apparmor.conf"
_DROP_IN_TEXT: Final = """\
# AppArmor may keep a sandboxed mosquitto from systemd's socket for readiness, and no local rule can allow that.
[Service]
Type=exec
"""


def profiles(system: LocalSystem) -> list[str]:
    """Return the names of the profiles that need the rules."""
    found = [name for name in _PROFILES if system.path(f"{_FOLDER}/{name}").is_file()]
    # An older Ubuntu gets the profile with its next release upgrade, which must not stop the broker.
    is_ubuntu = "ID=ubuntu" in (system.read("/etc/os-release") or "").splitlines()
    return found or (["mosquitto"] if is_ubuntu and system.path(_FOLDER).is_dir() else [])


def allow_broker(run: InstallRun) -> list[str]:
    """Add and load the rules, and return any manual steps for the user."""
    system, notes = run.system, []
    for name in profiles(system):
        local, profile = f"{_FOLDER}/local/{name}", system.read(f"{_FOLDER}/{name}")
        before = system.read(local)
        if not set(_RULES) <= set((before or "").splitlines()):
            begin = _BEGIN + (_CREATED if before is None or _BEGIN + _CREATED in before else "")
            _write(run, local, "\n".join((begin, *_RULES, _END, _without_rules(before or ""))))
        if system.read(_DROP_IN) is None and _write(run, _DROP_IN, _DROP_IN_TEXT):
            system.call("systemctl", "daemon-reload")
        if profile is not None and f"local/{name}" not in profile:
            notes.append(f"add `include <local/{name}>` to the profile in {_FOLDER}/{name}, then {_reload_step(name)}")
        # Reload even without a change, because an earlier run may have been interrupted.
        notes += _reload(run, name)
    return notes


def remove_rules(run: InstallRun) -> list[str]:
    """Undo `allow_broker`, and return any manual steps for the user. The drop-in goes with the broker's unit."""
    notes = []
    for name in _PROFILES:
        local = f"{_FOLDER}/local/{name}"
        before = run.system.read(local) or ""
        if (after := _without_rules(before)) == before:
            continue
        if after or _CREATED not in before:
            _write(run, local, after)
        elif run.record_change(InstallChange("delete", local)):
            run.system.path(local).unlink()
        notes += _reload(run, name)
    return notes


def _without_rules(text: str) -> str:
    """Remove vagus' lines, but not those that the owner has put between them."""
    own = (_BEGIN, _BEGIN + _CREATED, *_RULES, _END)
    return _BLOCK.sub(
        lambda block: "".join(line for line in block[0].splitlines(keepends=True) if line.strip() not in own), text
    )


def _write(run: InstallRun, name: str, text: str) -> bool:
    """Write a file, keeping its mode and any symlink to it. Return False in a dry run."""
    before, path = run.system.read(name), run.system.path(name).resolve()
    if not run.record_change(InstallChange("create" if before is None else "update", name, before or "", text)):
        return False
    path.parent.mkdir(0o755, parents=True, exist_ok=True)
    mode = 0o644 if before is None else stat.S_IMODE(path.stat().st_mode)
    durable.write(path, text.encode(errors="surrogateescape"), mode)
    return True


def _reload(run: InstallRun, name: str) -> list[str]:
    """Reload a profile, unless the owner has unloaded it or AppArmor is off."""
    try:
        is_loaded = re.search(r"^(/usr/sbin/)?mosquitto ", run.system.read(_LOADED_PROFILES) or "", re.MULTILINE)
    except OSError:
        # A container may see the list, but not read it.
        return []
    if run.check or not is_loaded or not run.system.path(f"{_FOLDER}/{name}").exists():
        return []
    result = run.system.call("apparmor_parser", "--replace", "--skip-read-cache", "--write-cache", f"{_FOLDER}/{name}")
    if result.returncode == 0:
        return []
    return [f"correct mosquitto's AppArmor profile ({' '.join(result.stderr.split())}), then {_reload_step(name)}"]


def _reload_step(name: str) -> str:
    return f"run `sudo apparmor_parser -r {_FOLDER}/{name}`"


# install-release runs this module during an upgrade.
if __name__ == "__main__":
    sys.stdout.writelines(f"{note}\n" for note in allow_broker(InstallRun(LocalSystem())))
