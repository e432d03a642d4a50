"""Simulates a user who types the quick start from docs/ansible.md into one terminal.

The user's computer is this machine, and this repository is the user's clone. An overlayfs mount keeps the repository
itself unchanged. The terminal uses the real internet while it downloads packages, and the lab's network with the hosts
afterwards.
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

from hosts import HostPlacement, Hosts, LabError

REPOSITORY: Final = Path(__file__).parents[2]
PAGE: Final = REPOSITORY / "docs/ansible.md"
EXAMPLE: Final = REPOSITORY / "ansible/inventory.example/hosts.yml"

# The shell script that runs before each command that the simulated user types. $1 is the computer's directory, and $2
# is ssh's settings directory. The working directory and exported variables carry over between commands. The first
# command starts from a clean clone, because a developer's tree may already contain what the quick start creates.
_TERMINAL: Final = """
set -eo pipefail
# The tests run as root, and the real sudo would drop APT_CONFIG.
sudo() { "$@"; }
repository=$(readlink "$1/clone")
mount -t overlay overlay -o "lowerdir=$1/clone,upperdir=$1/up,workdir=$1/work" "$repository"
mount --bind "$1/ssh" "$2"
cd "$repository"
if [ -e "$1/terminal" ]; then . "$1/terminal"; else rm -rf dist ansible/inventory; fi
trap '{ export -p; printf "cd %q\\n" "$PWD"; } >"$1/terminal"' EXIT
"""

_APT_SIMULATE: Final = """
APT::Get::Simulate "true";
Dir::Etc::sourcelist "/dev/null";
Dir::Etc::sourceparts "/dev/null";
Dir::State::lists "{lists}";
Dir::Cache::pkgcache "";
Dir::Cache::srcpkgcache "";
"""

# Matches warnings and errors that a user who follows the quick start should never see. Two harmless texts do not match:
# failed=0 in Ansible's summary, and its FAILED - RETRYING while it waits for a node's first report.
_ALARMING_OUTPUT: Final = re.compile(
    r"warning|deprecat|error|fatal|fail(?!ed=0|ed - retrying|over|back)|unreachable(?!=0)|traceback|ignoring|denied",
    re.I,
)


def command_blocks() -> dict[str, list[str]]:
    """Return the quick start's command blocks, grouped by the heading that they are under."""
    by_heading: dict[str, list[str]] = {}
    text = PAGE.read_text().split("\n## Quick start\n")[1].split("\n## ")[0]
    for part in re.split(r"^### ", "### Quick start\n" + text, flags=re.MULTILINE)[1:]:
        by_heading[part.splitlines()[0]] = re.findall(r"^```\n(.*?)^```", part, re.MULTILINE | re.DOTALL)
    return by_heading


def edit_inventory(inventory: str) -> str:
    """Return the example inventory without the tokyo host, edited as the quick start describes."""
    return re.sub(r"^    tokyo:\n(?: {6}.*\n)+", "", inventory, flags=re.MULTILINE)


def placements() -> dict[str, HostPlacement]:
    """Return the example inventory's hosts. Each host without an endpoint is placed in a home named after it."""
    nodes = yaml.safe_load(edit_inventory(EXAMPLE.read_text()))["vagus_nodes"]["hosts"]
    return {
        name: HostPlacement(
            *node["vagus_service_addresses"],
            node.get("vagus_prefixes", ()),
            "" if "vagus_backup_endpoint" in node else name,
        )
        for name, node in nodes.items()
    }


class Workstation:
    """The user's computer. `follow` runs the commands under a heading, and `run` runs any command."""

    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts
        self._pending = command_blocks()
        self._dir = hosts.dir / "computer"
        for part in ("up", "work", "ssh", "lists/partial"):
            (self._dir / part).mkdir(parents=True)
        (self._dir / "clone").symlink_to(REPOSITORY)
        # Prepare the user's .ssh directory, with every host's key already accepted. It must appear under the real home
        # directory, because ssh ignores $HOME.
        (self._dir / "ssh").chmod(0o700)
        shutil.copy(hosts.dir / "id", self._dir / "ssh/id_ed25519")
        self._ssh = Path(pwd.getpwuid(os.geteuid()).pw_dir) / ".ssh"
        self._ssh.mkdir(mode=0o700, exist_ok=True)
        keys = [f"{host.address} {host.ssh('cat /etc/ssh/ssh_host_ed25519_key.pub').stdout}" for host in hosts.values()]
        (self._dir / "ssh/known_hosts").write_text("".join(keys))
        # Configure apt to only simulate, and give it no package sources. The quick start's `apt` commands then succeed
        # only if the packages are already installed. scripts/lib installs them before the tests.
        (self._dir / "apt.conf").write_text(_APT_SIMULATE.format(lists=self._dir / "lists"))

    def follow(self, heading: str, *, online: bool = False) -> str:
        """Run the commands under `heading` with the test hosts' addresses, and return the output."""
        output = ""
        for commands in self._pending.pop(heading):
            output += self.run(commands, online=online)
            if "inventory.example" in commands:
                file = self._dir / "up/ansible/inventory/hosts.yml"
                file.write_text(self._with_addresses(edit_inventory(file.read_text())))
        return output

    def skipped_commands(self) -> list[str]:
        """Return the quick start's command blocks that have not been run."""
        return [commands for section in self._pending.values() for commands in section]

    def run(self, commands: str, *, online: bool = False) -> str:
        """Run commands in the terminal and return the output. Raise `LabError` if anything looks like an error.

        With `online`, the commands use the real internet instead of the lab's network.
        """
        script = _TERMINAL + self._with_addresses(commands)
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
            process = start(
                argv, env=os.environ | env, stdin=subprocess.DEVNULL, stdout=out, stderr=subprocess.STDOUT, text=True
            )
            code = process.wait(1800)
        text = output.read_text()
        alarming = [line for line in text.splitlines() if _ALARMING_OUTPUT.search(line)]
        if code != 0 or alarming:
            reason = f"exit {code}" if code else "\n".join(alarming[:20])
            raise LabError(f"the result differs from the quick start: {reason}\n$ {commands}\n{text[-20000:]}")
        return text

    def _with_addresses(self, text: str) -> str:
        for name, host in self._hosts.items():
            text = text.replace(f"{name}.example.org", host.address)
        return text.replace("203.0.113.7", self._hosts["vps"].address)
