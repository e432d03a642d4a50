"""Test helper: a fake machine with real files under a folder, and models of systemd, users, ip, Tailscale and ufw."""

from __future__ import annotations

import json
import os
import stat
import time
from pathlib import Path
from subprocess import CompletedProcess

from support.sources import REPOSITORY
from vagus_install import commands, discovery_inputs
from vagus_install.machine import UNITS
from vagus_install.system import LocalSystem

SITE_PACKAGES = "/opt/vagus/current/lib/python3.11/site-packages"


def release_dir(folder):
    """Put this release's units into `folder`, where Ansible reads them, and return its path."""
    (folder / "systemd").mkdir(exist_ok=True)
    for example in REPOSITORY.glob("*/vagus_*/examples/*"):
        (folder / "systemd" / example.name).write_text(example.read_text())
    return str(folder)


class FakeSystem(LocalSystem):
    """A fake machine.

    `commands` records the commands that changed something. The command in `failing_command` fails once.
    """

    def __init__(self, root):
        super().__init__(root)
        self.users, self.active, self.enabled = {"root"}, set(), set()
        self.programs, self.commands, self.failing_command = {"tailscale"}, [], ""
        self.prefs = {"RouteAll": False, "AdvertiseRoutes": ["192.0.2.0/24"]}
        self.tunnel_addresses = [("10.88.0.1", 24), ("fd88::1", 64), ("10.88.0.2", 24), ("fd88::2", 64)]
        self.peers, self.routes, self.ufw = {}, [], []
        self.put("/proc/sys/net/ipv6/conf/default/disable_ipv6", "0\n")
        self.put(f"{SITE_PACKAGES}/etcd3/__init__.py", "")
        for example in REPOSITORY.glob("*/vagus_*/examples/*"):
            self.put(f"{SITE_PACKAGES}/{example.parts[-3]}/examples/{example.name}", example.read_text())

    def put(self, name, text):
        self.path(name).parent.mkdir(parents=True, exist_ok=True)
        self.path(name).write_text(text)

    def files(self):
        """Return the content and mode of each file under /etc, except installed.json."""
        paths = (file for file in self.path("/etc").rglob("*") if file.is_file() and file.name != "installed.json")
        return {
            f"/{path.relative_to(self.root)}": (path.read_text(), stat.S_IMODE(path.stat().st_mode)) for path in paths
        }

    def discover(self):
        """Run discovery and return its notes. Fail if the timer's check would have skipped a run that has an effect."""
        self.path(discovery_inputs.FILE).parent.mkdir(parents=True, exist_ok=True)
        is_skipped, files = discovery_inputs.are_unchanged(self, time.monotonic()), self.files()
        self.commands.clear()
        notes = commands.discover_and_record(self, lambda _: None)
        assert not is_skipped or (self.files(), self.commands) == (files, [])
        if not notes:
            # The timer's next run finds nothing to do, and saves its inputs.
            commands.discover_and_record(self, lambda _: None)
            assert discovery_inputs.are_unchanged(self, time.monotonic())
        return notes

    def has(self, program):
        return program in self.programs

    def ids(self, user, group):
        return (os.geteuid(), os.getegid()) if {user, group} <= self.users else None

    def require_root_and_systemd(self):
        pass

    def call(self, *command):
        line = " ".join((Path(command[0]).name, *command[1:]))
        if line == self.failing_command:
            self.failing_command = ""
            return CompletedProcess(command, 1, "", "broken")
        if (answer := self._answer(line.split())) is None:
            self._change(line.split())
            self.commands.append(line)
        return CompletedProcess(command, 0, answer or "", "")

    def _answer(self, argv):
        match argv:
            case ["systemctl", "show", _, unit]:
                active, enabled = "in" * (unit not in self.active), "en" if unit in self.enabled else "dis"
                return f"ActiveState={active}active\nUnitFileState={enabled}abled\n"
            case ["python", "-I", "-m", "vagus_agent.diagnostics.blocked_ports", *_]:
                return ""
            case ["systemctl", "--version"]:
                return "systemd 257 (257.9)"
            case ["systemctl", "daemon-reload" | "reset-failed", *_] | [_, "check-config", *_] | ["groupadd", *_]:
                return ""
            case ["ip", "-json", "address", "show", *device]:
                addresses = self.tunnel_addresses if device else []
                address_info = [{"local": local, "prefixlen": length, "scope": "global"} for local, length in addresses]
                return json.dumps([{"ifname": "wg-vagus", "addr_info": address_info}])
            case ["ip", family, "-json", "route"]:
                return json.dumps(self.routes if family == "-4" else [])
            case ["tailscale", "debug", "prefs"]:
                return json.dumps(self.prefs)
            case ["tailscale", "status", "--json"]:
                return json.dumps({"Peer": self.peers})
            case ["ufw", "status"]:
                return "Status: active"
            case ["ufw", "show", "added"]:
                return "\n".join(self.ufw)
        return None

    def _change(self, argv):
        unit = argv[-1].removesuffix(".service") if "@" not in argv[-1] else argv[-1]
        match argv:
            case ["systemctl", "enable", "--quiet", "--now", _]:
                file = unit if "." in unit else f"{unit}.service"
                assert self.path(f"{UNITS}/{'vagus-address@.service' if '@' in unit else file}").exists(), unit
                self.active |= {unit, file}
                self.enabled |= {unit, file}
                if "@" in unit:
                    self.put(f"{UNITS}/multi-user.target.wants/{unit}", "")
            case ["systemctl", "start", _]:
                self.active |= {unit, f"{unit}.service"}
            case ["systemctl", "stop", _]:
                self.active -= {unit, f"{unit}.service"}
            case ["systemctl", "disable", "--quiet", _]:
                self.enabled -= {unit, f"{unit}.service"}
                self.path(f"{UNITS}/multi-user.target.wants/{unit}").unlink(missing_ok=True)
            case ["systemctl", "restart" | "reload", _]:
                assert unit in self.active
            case ["apparmor_parser", *_, profile]:
                assert self.path(profile).exists()
            case ["useradd", *_, user]:
                self.users.add(user)
            case ["userdel", user]:
                self.users.remove(user)
            case ["tailscale", "set", option]:
                name, _, value = option.partition("=")
                self.prefs |= (
                    {"RouteAll": value == "true"}
                    if name == "--accept-routes"
                    else {"AdvertiseRoutes": value.split(",") if value else []}
                )
            case ["ufw", "allow", *_]:
                self.ufw.append(" ".join(argv))
            case ["ufw", "delete", *rule]:
                self.ufw.remove(" ".join(["ufw", *rule]))
            case ["vagus-agent", "restore-access"]:
                assert "vagus-agent" in self.users
            case ["vagus-agent", "upgrade", "--add-etcd", _] | ["systemd-run", *_, "upgrade", "--add-etcd", _]:
                pass
            case ["vagus-agent", "routes", "clear"]:
                assert "vagus-agent" not in self.active
            case _:
                raise AssertionError(argv)
