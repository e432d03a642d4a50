"""Runs on a machine that becomes a node, with the system's own Python and nothing else: the line's script carries it.

It downloads the release from the controller, installs it, makes this machine's WireGuard key, and only then uses up the
line. So whatever fails before changes nothing that counts, and the same line can be run again.
"""

from __future__ import annotations

import grp
import hashlib
import importlib.machinery
import importlib.util
import io
import json
import os
import pathlib
import pwd
import re
import secrets
import shutil
import ssl
import subprocess
import sys
import tarfile
import tempfile
import time
import urllib.error
import urllib.request
from base64 import b64encode

# Replaced by the controller: url, ca, node, fleet, keep (addresses), and of the release version and digest
PARAMETERS: dict[str, str] = {}

SETTINGS = "/etc/vagus/agent.toml"
KEY = "/etc/vagus/agent/wireguard.key"
UNITS = "/etc/systemd/system"
AGENT = "/opt/vagus/current/bin/vagus-agent"
USER = "vagus-agent"
PATIENCE_S = 120
WIREGUARD_GO = """\
# The agent keeps the peers of wireguard-go, which listens to root alone.
[Service]
CapabilityBoundingSet=CAP_DAC_OVERRIDE
AmbientCapabilities=CAP_DAC_OVERRIDE
"""


class Trouble(Exception):
    """What keeps this machine from becoming a node, and what to do."""


def main() -> int:
    node, fleet = PARAMETERS["node"], PARAMETERS["fleet"]
    try:
        look()
        if is_installed():
            say(f"1/5  vagus {PARAMETERS['version']} is already installed")
        else:
            install()
        say("3/5  Generating this machine's key and fetching its settings from the controller")
        claim(make_key())
        say("4/5  Starting the backup network and the agent")
        addresses = start()
        # Keys, settings and units must survive a power cut.
        os.sync()
        notes = [*([] if keeps_addresses() else lead_tailscale(addresses)), *firewall_notes()]
        say("5/5  Waiting for this node to report to the controller")
        state = wait()
    except Trouble as trouble:
        sys.stderr.write(f"vagus: {trouble}\n")
        return 1
    except OSError as error:
        sys.stderr.write(f"vagus: {error}\nvagus: fix that, then run the same line again\n")
        return 1
    say("")
    kind = "its Tailscale" if keeps_addresses() else "the service"
    say(f"This machine is node {node} of fleet {fleet}, with {kind} address {' and '.join(addresses)}.")
    if state["others"]:
        say(f"Proven: {state['proven']} of {state['paths']} paths to the other nodes ({state['others']}).")
    for note in notes:
        say(f"To do: {note}")
    say("Its settings are in /etc/vagus/agent.toml. `vagus-agent doctor` shows anything that would block a failover.")
    if keeps_addresses():
        say("`vagus-agent routes show` lists what vagus changes in Tailscale's firewall and for flannel's pods.")
    say(f"To undo this: `vagusctl nodes remove {node}` on the controller, then see docs/maintenance.md#uninstall.")
    return 0


def keeps_addresses() -> bool:
    return bool(PARAMETERS.get("keep"))


def look() -> None:
    """Whether this machine can be a node, before anything is changed."""
    if os.geteuid() != 0:
        raise Trouble("nothing was changed: run this as root: curl … | sudo sh")
    if not os.path.isdir("/run/systemd/system"):
        raise Trouble("nothing was changed: this machine does not run systemd; see docs/install.md#install-by-hand")
    if keeps_addresses() and not tailscale_addresses():
        raise Trouble(
            "nothing was changed: this fleet protects the nodes' Tailscale addresses, and tailscale0 has none here. "
            "Install Tailscale, run `tailscale up`, then run the same line again"
        )
    if os.path.exists(SETTINGS):
        # Only the same line again, or a newer one for the same node, goes on.
        with open(SETTINGS, encoding="utf-8") as file:
            names = [line.partition("=")[2].strip(" \"'\n") for line in file if re.match(r"node\s*=", line)]
        if names != [PARAMETERS["node"]] or not os.path.exists(KEY):
            raise Trouble(
                f"nothing was changed: this machine is node {' '.join(names) or '?'} already, according to "
                f"{SETTINGS}. To remove it, see docs/maintenance.md#uninstall"
            )


def is_installed() -> bool:
    """As on the controller's own machine. One that has lost its Python is installed again."""
    try:
        return run([AGENT, "--version"]).split()[-1:] == [PARAMETERS["version"]]
    except (Trouble, OSError):
        return False


def install() -> None:
    say(f"1/5  Downloading vagus {PARAMETERS['version']} from the controller")
    with tempfile.TemporaryDirectory(prefix="vagus-join-", dir="/var/tmp") as folder:
        installer = download(folder)
        say("2/5  Installing it in /opt/vagus")
        run([sys.executable, installer, "--release", folder, "--parts", "agent", "--activate"])


def download(folder: str) -> str:
    """What this machine needs of the release; every file is checked. The installer's path."""
    sums_text = ask("release/SHA256SUMS")
    if hashlib.sha256(sums_text).hexdigest() != PARAMETERS["digest"]:
        raise Trouble("the controller's release changed during the download: run the line again")
    keep(folder, "SHA256SUMS", sums_text)
    sums = {name: sha256 for sha256, _, name in (line.partition("  ") for line in sums_text.decode().splitlines())}

    def fetch(name: str) -> str:
        content = ask(f"release/{name}")
        if hashlib.sha256(content).hexdigest() != sums[name]:
            raise Trouble(f"nothing was changed: the controller's release is corrupt: {name}")
        return keep(folder, name, content)

    installer = fetch("install-release")
    loader = importlib.machinery.SourceFileLoader("install_release", installer)
    sys.dont_write_bytecode = True
    spec = importlib.util.spec_from_loader("install_release", loader)
    assert spec is not None
    module = importlib.util.module_from_spec(spec)
    sys.modules["install_release"] = module
    loader.exec_module(module)
    fetch("release.json")
    try:
        node = module.this_node()
        release = module.Release(pathlib.Path(folder))
        release.check_node(node)
        if hasattr(release, "missing"):
            parts = module.Tree(pathlib.Path(module.DEFAULT_ROOT)).parts(release.version, [])
            while missing := release.missing(node, parts):
                for name in missing:
                    fetch(name)
        else:
            # The installer of 0.2 cannot tell what it needs.
            for name in sums:
                fetch(name)
    except module.Refused as refused:
        raise Trouble(f"nothing was changed: {refused}") from None
    return installer


def keep(folder: str, name: str, content: bytes) -> str:
    path = os.path.join(folder, name)
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(path, "wb") as file:
        file.write(content)
    return path


def make_key() -> str:
    """This machine's WireGuard key never leaves it. Its hash says who uses the line."""
    if not any(user.pw_name == USER for user in pwd.getpwall()):
        nobody = ["--no-create-home", "--home-dir", "/nonexistent", "--shell", "/usr/sbin/nologin"]
        run(["useradd", "--system", *nobody, USER])
    os.makedirs(os.path.dirname(KEY), mode=0o750, exist_ok=True)
    os.chown(os.path.dirname(KEY), 0, grp.getgrnam(USER).gr_gid)
    with os.fdopen(os.open(KEY, os.O_RDWR | os.O_CREAT, 0o600), "r+b") as stream:
        # A power cut or a full disk may have left it empty, or full of zeros.
        if not stream.read().strip(b"\0"):
            stream.seek(0)
            stream.write(b64encode(secrets.token_bytes(32)) + b"\n")
            stream.truncate()
            stream.flush()
            os.fsync(stream.fileno())
    with open(KEY, encoding="ascii") as file:
        return hashlib.sha256(file.read().encode()).hexdigest()


def claim(claimant: str) -> None:
    """Uses up the line: keys, password and settings come back."""
    body = {
        "claimant": claimant,
        "tailscale": shutil.which("tailscale") is not None,
        "addresses": own_addresses(),
        "tailscale_addresses": tailscale_addresses(),
        "flannel_wireguard": has_flannel_wireguard(),
    }
    with tarfile.open(fileobj=io.BytesIO(ask("claim", json.dumps(body).encode()))) as archive:
        for member in archive.getmembers():
            inside = (member.name + "/").startswith("etc/vagus/") and ".." not in member.name
            if not inside or not (member.isfile() or member.isdir()):
                raise Trouble(f"the controller sent an unexpected file: {member.name}")
        # With their owners, which newer Pythons leave out by default.
        archive.extraction_filter = lambda member, _path: member
        archive.extractall("/")


def own_addresses(*selector: str) -> list[str]:
    shown = subprocess.run(["ip", "-json", "address", "show", *selector], capture_output=True, check=False).stdout
    found = (address for device in json.loads(shown or b"[]") for address in device.get("addr_info", ()))
    return [str(address["local"]) for address in found if "local" in address]


def tailscale_addresses() -> list[str]:
    return own_addresses("dev", "tailscale0", "scope", "global")


def has_flannel_wireguard() -> bool:
    return any(os.path.exists(f"/sys/class/net/{name}") for name in ("flannel-wg", "flannel-wg-v6"))


def firewall_notes() -> list[str]:
    import tomllib

    with open(SETTINGS, "rb") as file:
        backup = tomllib.load(file)["paths"][-1]
    notes = []
    if has_flannel_wireguard() and "endpoint" in backup:
        port = backup["tunnel"].get("port", 51820)
        notes.append(f"flannel uses UDP port 51820, so the backup uses {port}: open that port at {backup['endpoint']}")
    if shutil.which("ufw") is not None:
        status = subprocess.run(["ufw", "status"], capture_output=True, env={**os.environ, "LC_ALL": "C"}, check=False)
        if b"Status: active" in status.stdout and backup["interface"].encode() not in status.stdout:
            notes.append(f"let the backup through this machine's firewall: ufw allow in on {backup['interface']}")
    return notes


def start() -> list[str]:
    """The service addresses."""
    import tomllib

    with open(SETTINGS, "rb") as file:
        addresses: list[str] = tomllib.load(file)["addresses"]
    for unit in ("vagus-agent.service", "vagus-address@.service", "vagus-tunnel.service"):
        with open(os.path.join(UNITS, unit), "w", encoding="utf-8") as file:
            file.write(run([AGENT, "example", unit]))
    if os.path.isdir("/var/lib/rancher/k3s/server"):
        os.makedirs(f"{UNITS}/vagus-agent.service.d", exist_ok=True)
        with open(f"{UNITS}/vagus-agent.service.d/k3s.conf", "w", encoding="utf-8") as file:
            file.write(run([AGENT, "example", "k3s.conf"]))
    run(["systemctl", "daemon-reload"])
    units = [f"vagus-address@{address}.service" for address in addresses]
    for link in pathlib.Path(UNITS).glob("multi-user.target.wants/vagus-address@*") if keeps_addresses() else ():
        # Tailscale has given this machine other addresses since, and may give the old ones to another.
        if link.name not in units:
            run(["systemctl", "disable", "--now", link.name])
    for unit in (*units, "vagus-tunnel.service"):
        run(["systemctl", "enable", "--now", unit])
    if os.path.exists("/run/wireguard/wg-vagus.sock"):
        # The kernel has no WireGuard, and wireguard-go listens to root alone.
        os.makedirs(f"{UNITS}/vagus-agent.service.d", exist_ok=True)
        with open(f"{UNITS}/vagus-agent.service.d/wireguard-go.conf", "w", encoding="utf-8") as file:
            file.write(WIREGUARD_GO)
        run(["systemctl", "daemon-reload"])
    run(["systemctl", "enable", "vagus-agent.service"])
    run(["systemctl", "restart", "vagus-agent.service"])
    return addresses


def lead_tailscale(addresses: list[str]) -> list[str]:
    """Tailscale carries traffic to the service addresses, and takes that of others. What a person must do."""
    if shutil.which("tailscale") is None:
        return ["install Tailscale or another overlay, and add it to [[paths]]: this node has only one path"]
    shown = subprocess.run(["tailscale", "debug", "prefs"], stdout=subprocess.PIPE, check=False).stdout
    try:
        routes = json.loads(shown)["AdvertiseRoutes"] or []
    except (ValueError, KeyError):
        return ["Tailscale is not running: run `tailscale up`, then `vagus-agent doctor`"]
    mine = [f"{address}/{128 if ':' in address else 32}" for address in addresses]
    wanted = [*routes, *(route for route in mine if route not in routes)]
    run(["tailscale", "set", "--accept-routes=true", f"--advertise-routes={','.join(wanted)}"])
    return [
        f"approve the routes {' and '.join(mine)} in Tailscale's admin console, unless your policy auto-approves them"
    ]


def wait() -> dict[str, int]:
    """Until every path to every other node is proven; what there is after two minutes is told as it is."""
    deadline, state = time.monotonic() + PATIENCE_S, {"heard": 0}
    while time.monotonic() < deadline:
        state = json.loads(ask("state"))
        if state["heard"] and state["peers"] >= state["others"] and state["proven"] == state["paths"]:
            break
        time.sleep(2)
    if not state["heard"]:
        raise Trouble(
            "the agent is running and keeps retrying, but has not reached the controller yet: see `journalctl -u "
            "vagus-agent`"
        )
    return state


def ask(what: str, body: bytes | None = None) -> bytes:
    context = ssl.create_default_context(cadata=PARAMETERS["ca"])
    try:
        with urllib.request.urlopen(f"{PARAMETERS['url']}/{what}", body, timeout=60, context=context) as answer:
            content: bytes = answer.read()
            return content
    except urllib.error.HTTPError as error:
        raise Trouble(error.read().decode(errors="replace").strip() or str(error)) from None
    except OSError as error:
        why = getattr(error, "reason", error)
        raise Trouble(f"the controller is not responding ({why}): run the same line again before it expires") from None


def run(command: list[str]) -> str:
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    if done.returncode != 0:
        words = (done.stderr or done.stdout).decode(errors="replace").strip()
        raise Trouble(f"{' '.join(command)} failed: {words}\nvagus: fix that, then run the same line again")
    return done.stdout.decode()


def say(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())
