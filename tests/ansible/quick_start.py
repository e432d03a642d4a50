"""A person at a computer who follows the quick start in docs/ansible.md: its commands, typed into one terminal.

The computer is this machine, with this tree as a clone of its own: what is written into it stays in an overlay. Its
network is the real internet's while it gets packages, and the lab's, where the hosts are, from then on.
"""

from __future__ import annotations

import os
import pwd
import re
import shutil
import subprocess
from pathlib import Path
from typing import Final

import yaml

from hosts import Hosts, LabError, Place

REPOSITORY: Final = Path(__file__).parents[2]
PAGE: Final = REPOSITORY / "docs/ansible.md"
EXAMPLE: Final = REPOSITORY / "ansible/inventory.example/hosts.yml"

# $1: the computer's directory; $2: where ssh looks for its settings. The terminal goes on where it was, with what was
# set in it. At first it is a clean clone: what the page's commands make may be there for this tree's owner.
_TERMINAL: Final = """
set -eo pipefail
repository=$(readlink "$1/clone")
mount -t overlay overlay -o "lowerdir=$1/clone,upperdir=$1/up,workdir=$1/work" "$repository"
mount --bind "$1/ssh" "$2"
cd "$repository"
if [ -e "$1/terminal" ]; then . "$1/terminal"; else rm -rf dist ansible/inventory; fi
trap '{ export -p; printf "cd %q\\n" "$PWD"; } >"$1/terminal"' EXIT
"""

_ONLY_LOOK: Final = """
APT::Get::Simulate "true";
Dir::Etc::sourcelist "/dev/null";
Dir::Etc::sourceparts "/dev/null";
Dir::State::lists "{lists}";
Dir::Cache::pkgcache "";
Dir::Cache::srcpkgcache "";
"""

# What nobody should read who did all as the page says. A recap has failed=0, whoever that is; Ansible
# says FAILED - RETRYING while it waits for a node's first report.
_TROUBLE: Final = re.compile(
    r"warning|deprecat|error|fatal|fail(?!ed=0|ed - retrying|over|back)|unreachable(?!=0)|traceback|ignoring|denied",
    re.I,
)


def blocks() -> dict[str, list[str]]:
    """Heading → the commands below it, a text for each block of the quick start."""
    found: dict[str, list[str]] = {}
    text = PAGE.read_text().split("\n## Quick start\n")[1].split("\n## ")[0]
    for part in re.split(r"^### ", "### Quick start\n" + text, flags=re.MULTILINE)[1:]:
        found[part.splitlines()[0]] = re.findall(r"^```\n(.*?)^```", part, re.MULTILINE | re.DOTALL)
    return found


def edited(inventory: str) -> str:
    """The shipped one as the page has it edited by somebody who has nothing in Tokyo."""
    return re.sub(r"^    tokyo:\n(?: {6}.*\n)+", "", inventory, flags=re.MULTILINE)


def places() -> dict[str, Place]:
    """The hosts of the inventory: those without an endpoint are in a home of their name."""
    nodes = yaml.safe_load(edited(EXAMPLE.read_text()))["vagus_nodes"]["hosts"]
    return {
        name: Place(
            *node["vagus_service_addresses"],
            node.get("vagus_prefixes", ()),
            "" if "vagus_backup_endpoint" in node else name,
        )
        for name, node in nodes.items()
    }


class Computer:
    """`follow` does what the page says below a heading; `type` runs any command, in the same terminal."""

    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts
        self._todo = blocks()
        self._dir = hosts.dir / "computer"
        for part in ("up", "work", "ssh", "lists/partial"):
            (self._dir / part).mkdir(parents=True)
        (self._dir / "clone").symlink_to(REPOSITORY)
        # ssh asks the system for the home, not $HOME. Its owner has logged in to each host once, and said yes.
        (self._dir / "ssh").chmod(0o700)
        shutil.copy(hosts.dir / "id", self._dir / "ssh/id_ed25519")
        self._ssh = Path(pwd.getpwuid(os.geteuid()).pw_dir) / ".ssh"
        self._ssh.mkdir(mode=0o700, exist_ok=True)
        keys = [f"{host.address} {host.ssh('cat /etc/ssh/ssh_host_ed25519_key.pub').stdout}" for host in hosts.values()]
        (self._dir / "ssh/known_hosts").write_text("".join(keys))
        # What the page installs is there by scripts/lib: apt looks, without any source, and says so, or fails.
        (self._dir / "apt.conf").write_text(_ONLY_LOOK.format(lists=self._dir / "lists"))

    def follow(self, heading: str, *, online: bool = False) -> str:
        """What the terminal shows of it all. The addresses of the example are those of the hosts."""
        shown = ""
        for commands in self._todo.pop(heading):
            shown += self.type(commands, online=online)
            if "inventory.example" in commands:
                file = self._dir / "up/ansible/inventory/hosts.yml"
                file.write_text(self._addressed(edited(file.read_text())))
        return shown

    def left_out(self) -> list[str]:
        """Commands of the page that were not followed."""
        return [commands for each in self._todo.values() for commands in each]

    def type(self, commands: str, *, online: bool = False) -> str:
        """What the terminal shows; a LabError when that is anything like an error. `online`: with the real internet, in
        the place of the hosts'."""
        script = _TERMINAL + self._addressed(commands)
        argv = ["unshare", "--mount", "bash", "-c", script, "bash", str(self._dir), str(self._ssh)]
        env = {
            "APT_CONFIG": str(self._dir / "apt.conf"),
            "ANSIBLE_HOME": str(self._dir / "ansible"),
            "ANSIBLE_SSH_CONTROL_PATH_DIR": str(self._dir / "cp"),
            "ANSIBLE_NOCOLOR": "1",
        }
        output = self._dir / "output"
        with output.open("w") as out:
            start = subprocess.Popen if online else self._hosts.internet.popen
            started = start(
                argv, env=os.environ | env, stdin=subprocess.DEVNULL, stdout=out, stderr=subprocess.STDOUT, text=True
            )
            code = started.wait(1800)
        shown = output.read_text()
        trouble = [line for line in shown.splitlines() if _TROUBLE.search(line)]
        if code != 0 or trouble:
            why = f"exit {code}" if code else "\n".join(trouble[:20])
            raise LabError(f"not as the quick start says: {why}\n$ {commands}\n{shown[-20000:]}")
        return shown

    def _addressed(self, text: str) -> str:
        for name, host in self._hosts.items():
            text = text.replace(f"{name}.example.org", host.address)
        return text.replace("203.0.113.7", self._hosts["vps"].address)
