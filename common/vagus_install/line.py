"""The script behind the join line, the one-line command that adds a node. It runs with the system's Python.

The script downloads the release from the controller, installs the release and generates the machine's WireGuard key.
Then it redeems the single-use join token. If an earlier step fails, the token is still valid, and the user can run the
same command again.
"""

from __future__ import annotations

import hashlib
import http.client
import importlib.machinery
import importlib.util
import io
import json
import os
import pathlib
import random
import re
import ssl
import sys
import tarfile
import tempfile
import time
import tomllib
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Mapping
from ipaddress import ip_network
from typing import Any

from vagus_install import (
    cluster,
    consent,
    etcd_client,
    helpers,
    line_text,
    monitoring,
    node,
    outside,
    private_pages,
    record,
    repair,
    settings,
    shared_line,
    survey,
)
from vagus_install.apply import InstallRun
from vagus_install.machine import (
    AGENT,
    AGENT_TOML,
    CURRENT,
    ETC,
    TUNNEL_KEY,
    InstallError,
    InstallPlan,
    NodeSpec,
    PlannedFile,
)
from vagus_install.system import LocalSystem

# The controller fills this in when it serves the script. The keys are url, ca, node, fleet, networks, keep (whether to
# keep the Tailscale addresses), asked (the settings that the operator chose for this node), and the release's version
# and digest. monitor_only is true if the node must leave its network alone.
# In a shared join line, the parameter `node` is empty, because the controller chooses the name during the join.
# broker_port is the broker's TCP port.
# new_password is true if the broker learns the node's password only after the join.
PARAMETERS: dict[str, Any] = {}

INTERFACE = "wg-vagus"
IS_ARMV6 = os.uname().machine == "armv6l"
WAIT_TIMEOUT_S = 120
# A download waits up to `_QUEUE_S` seconds for its turn. If it breaks, it is tried again after each of these pauses.
_QUEUE_S = 2 * 3600
_RETRY_PAUSES_S = (2, 5, 15, 30)


class _ControllerBusy(InstallError):
    def __init__(self, message: str, wait_s: int) -> None:
        super().__init__(message)
        self.wait_s = wait_s


class _ConnectionBroke(InstallError):
    pass


def main(parameters: Mapping[str, Any]) -> int:
    PARAMETERS.update(parameters)
    system, options = LocalSystem(), sys.argv[1:]
    run, confirm = InstallRun(system, echo=echo, brief=True), consent.make_confirm(yes="--yes" in options)
    # The controller passes --quiet and --loopback when it adds its own machine.
    show = (lambda _: None) if "--quiet" in options else echo
    PARAMETERS["loopback"] = "--loopback" in options
    PARAMETERS["shared"] = not PARAMETERS["node"]
    os.umask(0o022)
    try:
        if "--frugal" in options and not PARAMETERS["monitor_only"]:
            raise InstallError(
                "nothing was changed: this line is for a node that fails over, which cannot be frugal. Create another "
                "line with `sudo vagusctl nodes add NAME --frugal`"
            )
        preflight(system, confirm)
        before = existing_settings(system)
        software = f"vagus {PARAMETERS['version']}"
        changes = line_text.node_changes(
            PARAMETERS["node"], monitor_only=PARAMETERS["monitor_only"], keep=PARAMETERS["keep"]
        )
        if PARAMETERS["monitor_only"] and settings.tunnels(before or {}):
            changes[-1] = "remove the backup, and vagus' routes and nftables tables"
        if "--allow-upgrades" in options:
            changes.append("allow remote upgrades, which gives the controller root on this machine")
        if "--frugal" in options:
            changes.append("make the node frugal: it talks only to the controller, and no peer checks its connections")
        show(line_text.listing("This line will:", [f"install {software} in /opt/vagus", *changes]))
        if is_installed(system):
            show(f"1/4  {software} is already installed")
        else:
            show(f"1/4  Downloading and installing {software}")
            install(system)
        show("2/4  Fetching this node's settings from the controller")
        spec = claim(system, create_key(run))
        PARAMETERS["node"] = tomllib.loads(spec.settings)["node"]
        with record.edit(system) as installed:
            installed.join_address = urllib.parse.urlsplit(PARAMETERS["url"]).netloc
        show("3/4  Starting the agent")
        if PARAMETERS["shared"] or PARAMETERS.get("new_password"):
            shared_line.wait_for_broker_user(spec)
        spec, notes = merge_edits(run, spec)
        spec = spec._replace(is_frugal="--frugal" in options or None)
        is_new = repair.is_new_node(system)
        notes += [*node.set_up(run, spec, confirm), *port_notes(spec)]
        # Print the manual steps before waiting, because the node may not connect until they are done.
        for note in notes:
            echo(f"To do: {note}")
        # Ask these last, so that a script written for release 0.6 still answers the other questions in order.
        if is_new:
            repair.offer(run, consent.make_offer(yes="--yes" in options))
            helpers.CONTAINERS.offer(run, consent.make_offer(yes="--yes" in options))
            private_pages.offer(run, consent.make_offer(yes="--yes" in options))
            helpers.DISKS.offer(run, consent.make_offer(yes="--yes" in options))
        if "--allow-upgrades" in options:
            allow_remote_upgrades(system)
        show("4/4  Waiting up to 2 minutes for this node to report, and for its paths")
        state = wait_until_proven()
    except InstallError as failure:
        sys.stderr.write(f"vagus: {failure}\n")
        return 1
    except OSError as error:
        sys.stderr.write(f"vagus: {error}\nvagus: fix that, then run the same line again\n")
        return 1
    except KeyboardInterrupt:
        sys.stderr.write("\nvagus: interrupted: run the same line again\n")
        return 130
    was_monitored = None if before is None else monitoring.is_monitor_only(before)
    summary = line_text.summary(
        PARAMETERS, tomllib.loads(spec.settings)["addresses"], state, was_monitored=was_monitored
    )
    for text in line_text.problems(state) if "--quiet" in options else ("", *summary):
        echo(text)
    if IS_ARMV6 and not PARAMETERS["monitor_only"]:
        echo(line_text.slow_board(PARAMETERS["node"]))
    return 0


def allow_remote_upgrades(system: LocalSystem) -> None:
    command = (f"{CURRENT}/bin/vagus-agent", "upgrade", "--allow-remote")
    # Without an address, the node looks for a controller beside each broker, and so also finds a standby.
    if system.call(*command).returncode != 0:
        system.run(*command, "--controller", urllib.parse.urlsplit(PARAMETERS["url"]).netloc)


def preflight(system: LocalSystem, confirm: consent.Confirm) -> None:
    """Check that this machine can become a node, before anything is changed. Raises InstallError."""
    system.require_root_and_systemd()
    if PARAMETERS["keep"] and not survey.addresses(system).get(survey.TAILSCALE_INTERFACE):
        raise InstallError(
            "nothing was changed: this fleet protects the nodes' Tailscale addresses, and tailscale0 has none here. "
            "Install Tailscale, run `sudo tailscale up`, then run the same line again"
        )
    if PARAMETERS.get("shared"):
        check_shared_line(system)
    if (existing := existing_settings(system)) is not None:
        # This machine is already set up. Continue only if the join line is for the same node and fleet.
        same = (existing.get("node"), existing.get("fleet")) == (PARAMETERS["node"], PARAMETERS["fleet"])
        if not same or not system.path(TUNNEL_KEY).exists():
            raise InstallError(
                f"nothing was changed: this machine is node {existing.get('node', '?')} already, according to "
                f"{AGENT_TOML}. `sudo vagus-agent uninstall` removes it"
            )
        return
    wanted = map(ip_network, PARAMETERS["networks"])
    for network, used in outside.overlaps(wanted, survey.networks(system, [INTERFACE])):
        conflict = f"the fleet's network {network} overlaps {used.network}, which {used.by} uses here"
        if not confirm(f"Addresses in {network} would no longer reach {used.by}: {conflict}.\nJoin anyway?"):
            raise InstallError(
                f"nothing was changed: {conflict}. Give {used.by} another network. If it needs no address in "
                f"{network}, end the line with `sudo sh -s -- --yes`"
            )


def check_shared_line(system: LocalSystem) -> None:
    """Ask the controller whether this machine may join, and which node it is if it has run the line before."""
    claimant = hashlib.sha256(node.tunnel_key(system).encode()).hexdigest()
    try:
        PARAMETERS["node"] = request("check", describe_machine(system, claimant)).decode()
    except InstallError as failure:
        raise InstallError(f"nothing was changed: {failure}") from None


def existing_settings(system: LocalSystem) -> settings.Table | None:
    text = system.read(AGENT_TOML)
    try:
        return None if text is None else tomllib.loads(text)
    except (tomllib.TOMLDecodeError, RecursionError) as error:
        raise InstallError(
            f"nothing was changed: {AGENT_TOML}: {error}. Correct it, or delete it for a new one"
        ) from None


def is_installed(system: LocalSystem) -> bool:
    """Return whether the release that the controller offers is already installed and working.

    This is the case on the controller's own machine, for example. A release counts as not installed if its Python
    interpreter is missing.
    """
    if system.call(f"{CURRENT}/bin/{AGENT}", "--version").stdout.split()[-1:] != [PARAMETERS["version"]]:
        return False
    installed = json.loads(system.read(f"{CURRENT}/vagus-release.json") or "{}").get("parts", ())
    return set(needed_parts(system)) <= set(installed)


def needed_parts(system: LocalSystem) -> list[str]:
    """Return the parts of the release that this machine needs now. Discovery adds the etcd client later, if needed."""
    has_etcd = cluster.find_etcd(system) is not None or cluster.has_plain_etcd()
    return ["agent", "etcd"] if has_etcd and etcd_client.is_supported() else ["agent"]


def install(system: LocalSystem) -> None:
    with tempfile.TemporaryDirectory(prefix="vagus-join-", dir="/var/tmp") as folder:
        parts = needed_parts(system)
        installer = download(folder, parts)
        system.run(sys.executable, installer, "--release", folder, "--parts", ",".join(parts), "--activate")


def download(folder: str, wanted: list[str]) -> str:
    """Download and verify the release files that this machine needs. Return the installer's path."""
    sums_text = request("release/SHA256SUMS")
    if hashlib.sha256(sums_text).hexdigest() != PARAMETERS["digest"]:
        raise InstallError("the controller's release changed during the download: run the line again")
    save_file(folder, "SHA256SUMS", sums_text)
    sums = {name: sha256 for sha256, _, name in (line.partition("  ") for line in sums_text.decode().splitlines())}

    def fetch(name: str) -> str:
        content = request(f"release/{name}")
        if hashlib.sha256(content).hexdigest() != sums[name]:
            raise InstallError(f"nothing was changed: the controller's release is corrupt: {name}")
        return save_file(folder, name, content)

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
        if not any(name.startswith(f"locks/{node.platform}-") for name in sums):
            raise InstallError(line_text.missing_platform(node.platform))
        release.check_node(node)
        parts = module.Tree(pathlib.Path(module.DEFAULT_ROOT)).parts(release.version, wanted)
        while missing := release.missing(node, parts):
            for name in missing:
                fetch(name)
    except module.Refused as refused:
        raise InstallError(f"nothing was changed: {refused}") from None
    return installer


def save_file(folder: str, name: str, content: bytes) -> str:
    path = os.path.join(folder, name)
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(path, "wb") as file:
        file.write(content)
    return path


def create_key(run: InstallRun) -> str:
    """Create this machine's WireGuard key and return its hash.

    The key never leaves the machine. The hash tells the controller which machine is using the join token.
    """
    if PARAMETERS.get("shared") and not PARAMETERS["node"]:
        # An earlier attempt may have left its key in the image, and so on every copy.
        run.system.path(TUNNEL_KEY).unlink(missing_ok=True)
    key = node.tunnel_key(run.system)
    run.apply(
        InstallPlan(
            [PlannedFile(f"{ETC}/agent", None, 0o750, AGENT), PlannedFile(TUNNEL_KEY, key, 0o600, secret=True)], [AGENT]
        ),
        wait=AGENT,
    )
    return hashlib.sha256(key.encode()).hexdigest()


def describe_machine(system: LocalSystem, claimant: str) -> bytes:
    """Return the body of a request to join."""
    interfaces = survey.addresses(system)
    own_ports = {settings.port(path) for path in settings.tunnels(existing_settings(system) or {})}
    body: dict[str, object] = {
        "claimant": claimant,
        "tailscale": system.has("tailscale"),
        "addresses": [address for addresses in interfaces.values() for address in addresses][:200],
        "tailscale_addresses": interfaces.get(survey.TAILSCALE_INTERFACE, []),
        "flannel_wireguard": any(name in interfaces for name in ("flannel-wg", "flannel-wg-v6")),
        "ipv6": survey.has_ipv6(system),
        "udp_ports": sorted(port for port in survey.ports(system, "udp") - own_ports if 51820 <= port < 53200)[:500],
        "key_hash": node_key_hash(system),
    }
    if PARAMETERS.get("shared"):
        body["host_name"], body["hardware"] = shared_line.host_name(system), shared_line.hardware(system)
        body["node"] = (existing_settings(system) or {}).get("node")
    return json.dumps(body).encode()


def node_key_hash(system: LocalSystem) -> str:
    """Return the proof that this machine has the node's key, or ""."""
    found = re.search(r'^node *= *"([0-9a-f]{64})"', system.read(f"{ETC}/agent/keys.toml") or "", re.MULTILINE)
    return hashlib.sha256(found[1].encode()).hexdigest() if found else ""


def claim(system: LocalSystem, claimant: str) -> NodeSpec:
    """Redeem the join token, and return the node's settings, keys and password from the controller."""
    with tarfile.open(fileobj=io.BytesIO(request("claim", describe_machine(system, claimant)))) as archive:
        streams = {os.path.basename(member.name): archive.extractfile(member) for member in archive}
        files = {name: stream.read().decode() for name, stream in streams.items() if stream is not None}
    spec = NodeSpec(files["agent.toml"], files["ca.pem"], files["keys.toml"], files["mqtt-password"])
    return spec._replace(failover_settings=files.get("failover.toml", ""))


def merge_edits(run: InstallRun, offered: NodeSpec) -> tuple[NodeSpec, list[str]]:
    """Merge the controller's settings (`offered`) into an agent.toml that the user has edited.

    The merge changes only the node's addresses, and the settings that the operator chose when creating the join
    command. Return the merged settings, and instructions for the user if the merge is not possible.
    """
    system, existing = run.system, run.system.read(AGENT_TOML)
    current = existing_settings(system) or {}
    wanted = tomllib.loads(offered.settings)
    gains_failover = monitoring.is_monitor_only(current) and bool(settings.tunnels(wanted))
    if existing in (None, offered.settings) or not run.is_edited(AGENT_TOML, record.read(system.path(ETC))):
        return offered, []
    assert existing is not None
    if gains_failover:
        existing = monitoring.with_failover(existing, offered.settings)
    elif monitoring.is_monitor_only(wanted) and settings.tunnels(current):
        existing = monitoring.remove_failover(existing)
    try:
        return offered._replace(
            settings=settings.amend(existing, offered.settings, PARAMETERS["asked"]), edited=True
        ), []
    except (ValueError, KeyError, TypeError) as error:
        return offered._replace(settings=existing), [f"set {error} in {AGENT_TOML}, then run `sudo vagus-agent setup`"]


def port_notes(spec: NodeSpec) -> list[str]:
    return [
        f"UDP port 51820 is taken, so the backup listens on {settings.port(path)}: open it at {path['endpoint']}"
        for path in settings.tunnels(tomllib.loads(spec.settings))
        if path.get("endpoint") and settings.port(path) != 51820
    ]


def wait_until_proven() -> dict[str, Any]:
    """Wait up to two minutes for the paths to the other nodes to pass their tests, except those that cannot.

    Return the controller's latest answer, which has the numbers of peers, paths and working paths.
    """
    deadline = time.monotonic() + WAIT_TIMEOUT_S
    state: dict[str, Any] = {"heard": False}
    path = f"state/{PARAMETERS['node']}" if PARAMETERS.get("shared") else "state"
    while time.monotonic() < deadline:
        # The controller may have been rolled back meanwhile, to a release that lacks these fields.
        state = {"impossible": 0, "problems": [], **json.loads(request(path))}
        if (
            state["heard"]
            and state["peers"] >= state["others"]
            and state["proven"] + state["impossible"] == state["paths"]
        ):
            break
        time.sleep(2)
    if not state["heard"]:
        raise InstallError(
            "the agent is running and keeps retrying, but has not reached the controller yet: see `sudo journalctl -u "
            f"vagus-agent`, and check that all firewalls allow the broker's port, TCP {PARAMETERS['broker_port']}"
        )
    return state


def request(path: str, body: bytes | None = None) -> bytes:
    """Return the controller's answer. A download waits while the controller is busy, and is retried if it breaks."""
    pauses = list(_RETRY_PAUSES_S) if path.startswith("release/") else []
    queued_s = 0
    while True:
        try:
            return _request_once(path, body)
        except _ControllerBusy as busy:
            if queued_s >= _QUEUE_S:
                raise
            if not queued_s:
                echo("Waiting for the downloads of other machines to finish.")
            pause_s = max(busy.wait_s, 1)
            queued_s += pause_s
        except _ConnectionBroke:
            if not pauses:
                raise
            pause_s = pauses.pop(0)
        # Machines that booted together must not come back together.
        time.sleep(pause_s * random.uniform(0.5, 1.5))


def _request_once(path: str, body: bytes | None) -> bytes:
    context = ssl.create_default_context(cadata=PARAMETERS["ca"])
    # Python 3.13 would reject a CA from a plain `openssl req -x509`.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    url = urllib.parse.urlsplit(f"{PARAMETERS['url']}/{path}")
    handlers: list[urllib.request.BaseHandler] = [urllib.request.HTTPSHandler(context=context)]
    if PARAMETERS.get("loopback"):
        handlers.append(urllib.request.ProxyHandler({}))
        # The certificate names only the public address. It must still come from the fleet's own CA.
        url, context.check_hostname = url._replace(netloc=f"127.0.0.1:{url.port}"), False
    try:
        try:
            with urllib.request.build_opener(*handlers).open(url.geturl(), body, timeout=60) as response:
                content: bytes = response.read()
                return content
        except urllib.error.HTTPError as error:
            with error:
                message = error.read().decode(errors="replace").strip() or str(error)
            wait_s = error.headers.get("Retry-After", "")
            raise (_ControllerBusy(message, int(wait_s)) if wait_s.isdecimal() else InstallError(message)) from None
    except http.client.HTTPException:
        raise _ConnectionBroke(
            "the connection to the controller broke: run the same line again before it expires"
        ) from None
    except OSError as error:
        reason = getattr(error, "reason", error)
        kind = InstallError if isinstance(reason, ssl.SSLCertVerificationError) else _ConnectionBroke
        raise kind(f"the controller is not responding ({reason}): run the same line again before it expires") from None


def echo(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()
