"""The join line's program. It runs on a machine that becomes a node, with the system's own Python.

It downloads the release from the controller, installs it, makes this machine's WireGuard key, and only then uses up the
line. So whatever fails before changes nothing that counts, and the same line can be run again.
"""

from __future__ import annotations

import hashlib
import importlib.machinery
import importlib.util
import io
import json
import os
import pathlib
import ssl
import sys
import tarfile
import tempfile
import time
import tomllib
import urllib.error
import urllib.request
from collections.abc import Mapping
from ipaddress import ip_network
from typing import Any

from vagus_install import consent, node, outside, record, settings, survey
from vagus_install.apply import Run
from vagus_install.machine import AGENT, AGENT_TOML, CURRENT, ETC, TUNNEL_KEY, Failed, File, Node, Plan
from vagus_install.system import System

# From the controller: url, ca, node, fleet, keep (addresses), networks, asked (settings that were given for this
# line), and of the release version and digest
PARAMETERS: dict[str, Any] = {}

INTERFACE = "wg-vagus"
# With etcd's client on every node, an etcd that is installed later can be watched.
PARTS = ("agent", "etcd")
PATIENCE_S = 120


def main(parameters: Mapping[str, Any]) -> int:
    PARAMETERS.update(parameters)
    name, fleet, system = PARAMETERS["node"], PARAMETERS["fleet"], System()
    run, ask_person = Run(system, say=say), consent.asker(yes="--yes" in sys.argv[1:])
    os.umask(0o022)
    try:
        look(system, ask_person)
        if is_installed(system):
            say(f"1/5  vagus {PARAMETERS['version']} is already installed")
        else:
            install(system)
        say("3/5  Generating this machine's key and fetching its settings from the controller")
        described = claim(system, make_key(run))
        say("4/5  Starting the backup network and the agent")
        described, notes = keep_edits(run, described)
        notes += [*node.set_up(run, described, ask_person), *port_notes(described)]
        # Before the wait, which may be for one of these.
        for note in notes:
            say(f"To do: {note}")
        say("5/5  Waiting up to 2 minutes for this node to report, and for its paths")
        state = wait()
    except Failed as failed:
        sys.stderr.write(f"vagus: {failed}\n")
        return 1
    except OSError as error:
        sys.stderr.write(f"vagus: {error}\nvagus: fix that, then run the same line again\n")
        return 1
    except KeyboardInterrupt:
        sys.stderr.write("\nvagus: interrupted: run the same line again\n")
        return 130
    say("")
    kind, addresses = (
        "its Tailscale" if PARAMETERS["keep"] else "the service",
        tomllib.loads(described.settings)["addresses"],
    )
    say(f"This machine is node {name} of fleet {fleet}, with {kind} address {' and '.join(addresses)}.")
    if state["others"]:
        say(f"Proven: {state['proven']} of {state['paths']} paths to the other nodes ({state['others']}).")
    say(f"Its settings are in {AGENT_TOML}. `sudo vagus-agent doctor` shows anything that would block a failover.")
    if PARAMETERS["keep"]:
        say("`vagus-agent routes show` lists what vagus changes in Tailscale's firewall and for flannel's pods.")
    say(f"To undo this: `vagusctl nodes remove {name}` on the controller, then `sudo vagus-agent uninstall` here.")
    return 0


def look(system: System, ask_person: consent.Ask) -> None:
    """Whether this machine can be a node, before anything is changed."""
    system.require_root_and_systemd()
    if PARAMETERS["keep"] and not survey.addresses(system).get(survey.TAILSCALE_INTERFACE):
        raise Failed(
            "nothing was changed: this fleet protects the nodes' Tailscale addresses, and tailscale0 has none here. "
            "Install Tailscale, run `tailscale up`, then run the same line again"
        )
    if (told := present_settings(system)) is not None:
        # Only the same line again, or a newer one for the same node, goes on.
        same = (told.get("node"), told.get("fleet")) == (PARAMETERS["node"], PARAMETERS["fleet"])
        if not same or not system.path(TUNNEL_KEY).exists():
            raise Failed(
                f"nothing was changed: this machine is node {told.get('node', '?')} already, according to "
                f"{AGENT_TOML}. `vagus-agent uninstall` removes it"
            )
        return
    wanted = map(ip_network, PARAMETERS["networks"])
    for network, used in outside.overlaps(wanted, survey.networks(system, [INTERFACE])):
        trouble = f"the fleet's network {network} overlaps {used.network}, which {used.by} uses here"
        if not ask_person(f"Addresses in {network} would no longer reach {used.by}: {trouble}.\nJoin anyway?"):
            raise Failed(
                f"nothing was changed: {trouble}. Give {used.by} another network. If it needs no address in {network}, "
                "end the line with `sudo sh -s -- --yes`"
            )


def present_settings(system: System) -> settings.Table | None:
    text = system.read(AGENT_TOML)
    try:
        return None if text is None else tomllib.loads(text)
    except (tomllib.TOMLDecodeError, RecursionError) as error:
        raise Failed(f"nothing was changed: {AGENT_TOML}: {error}. Correct it, or delete it for a new one") from None


def is_installed(system: System) -> bool:
    """As on the controller's own machine. One that has lost its Python is installed again."""
    if system.call(f"{CURRENT}/bin/{AGENT}", "--version").stdout.split()[-1:] != [PARAMETERS["version"]]:
        return False
    return set(PARTS) <= set(json.loads(system.read(f"{CURRENT}/vagus-release.json") or "{}").get("parts", ()))


def install(system: System) -> None:
    say(f"1/5  Downloading vagus {PARAMETERS['version']} from the controller")
    with tempfile.TemporaryDirectory(prefix="vagus-join-", dir="/var/tmp") as folder:
        installer = download(folder)
        say("2/5  Installing it in /opt/vagus")
        system.run(sys.executable, installer, "--release", folder, "--parts", ",".join(PARTS), "--activate")


def download(folder: str) -> str:
    """What this machine needs of the release; every file is checked. The installer's path."""
    sums_text = ask("release/SHA256SUMS")
    if hashlib.sha256(sums_text).hexdigest() != PARAMETERS["digest"]:
        raise Failed("the controller's release changed during the download: run the line again")
    keep(folder, "SHA256SUMS", sums_text)
    sums = {name: sha256 for sha256, _, name in (line.partition("  ") for line in sums_text.decode().splitlines())}

    def fetch(name: str) -> str:
        content = ask(f"release/{name}")
        if hashlib.sha256(content).hexdigest() != sums[name]:
            raise Failed(f"nothing was changed: the controller's release is corrupt: {name}")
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
            parts = module.Tree(pathlib.Path(module.DEFAULT_ROOT)).parts(release.version, PARTS)
            while missing := release.missing(node, parts):
                for name in missing:
                    fetch(name)
        else:
            # The installer of 0.2 cannot tell what it needs.
            for name in sums:
                fetch(name)
    except module.Refused as refused:
        raise Failed(f"nothing was changed: {refused}") from None
    return installer


def keep(folder: str, name: str, content: bytes) -> str:
    path = os.path.join(folder, name)
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(path, "wb") as file:
        file.write(content)
    return path


def make_key(run: Run) -> str:
    """This machine's WireGuard key never leaves it. Its hash says who uses the line."""
    key = node.tunnel_key(run.system)
    run.apply(
        Plan([File(f"{ETC}/agent", None, 0o750, AGENT), File(TUNNEL_KEY, key, 0o600, secret=True)], [AGENT]), wait=AGENT
    )
    return hashlib.sha256(key.encode()).hexdigest()


def claim(system: System, claimant: str) -> Node:
    """Uses up the line: keys, password and settings come back."""
    interfaces = survey.addresses(system)
    own = {settings.port(path) for path in settings.tunnels(present_settings(system) or {})}
    body = {
        "claimant": claimant,
        "tailscale": system.has("tailscale"),
        "addresses": [address for addresses in interfaces.values() for address in addresses][:200],
        "tailscale_addresses": interfaces.get(survey.TAILSCALE_INTERFACE, []),
        "flannel_wireguard": any(name in interfaces for name in ("flannel-wg", "flannel-wg-v6")),
        "ipv6": survey.has_ipv6(system),
        "udp_ports": sorted(port for port in survey.ports(system, "udp") - own if 51820 <= port < 53200)[:500],
    }
    with tarfile.open(fileobj=io.BytesIO(ask("claim", json.dumps(body).encode()))) as archive:
        streams = {os.path.basename(member.name): archive.extractfile(member) for member in archive}
        files = {name: stream.read().decode() for name, stream in streams.items() if stream is not None}
    return Node(files["agent.toml"], files["ca.pem"], files["keys.toml"], files["mqtt-password"])


def keep_edits(run: Run, offered: Node) -> tuple[Node, list[str]]:
    """An agent.toml that a user edited gets only its addresses, and what was asked for with this line."""
    system, present = run.system, run.system.read(AGENT_TOML)
    if present in (None, offered.settings) or not run.is_edited(AGENT_TOML, record.read(system.path(ETC))):
        return offered, []
    assert present is not None
    try:
        return offered._replace(
            settings=settings.amended(present, offered.settings, PARAMETERS["asked"]), edited=True
        ), []
    except (ValueError, KeyError, TypeError) as error:
        return offered._replace(settings=present), [f"set {error} in {AGENT_TOML}, then run `vagus-agent setup`"]


def port_notes(described: Node) -> list[str]:
    return [
        f"UDP port 51820 is taken, so the backup listens on {settings.port(path)}: open it at {path['endpoint']}"
        for path in settings.tunnels(tomllib.loads(described.settings))
        if path.get("endpoint") and settings.port(path) != 51820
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
        raise Failed(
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
        raise Failed(error.read().decode(errors="replace").strip() or str(error)) from None
    except OSError as error:
        why = getattr(error, "reason", error)
        raise Failed(f"the controller is not responding ({why}): run the same line again before it expires") from None


def say(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()
