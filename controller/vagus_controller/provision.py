"""`vagus-controller provision`: the secrets of a fleet that is installed by hand, from its controller's settings.

DIR/broker            mosquitto's settings, users and ACL, its certificate and key, and the authority that signed it
DIR/nodes/NODE.tar    what a node gets: `tar -x -C /` puts keys, password and authority into its /etc/vagus
The controller's own (fleet key, password, authority) go where its settings name them.

Passwords follow from the fleet key, as the nodes' keys do: the same key makes the same files again, and a new one
changes them all. The authority alone is random, and kept.
"""

from __future__ import annotations

import hashlib
import io
import ipaddress
import os
import pwd
import re
import secrets
import shutil
import subprocess
import tarfile
from base64 import b64encode
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from vagus_controller import kept_files, mosquitto
from vagus_controller.config import Config
from vagus_controller.config_file import read_fleet_key
from vagus_controller.joining import book
from vagus_controller.records import Refused
from vagus_protocol.signing import KEY_BYTES, broker_password, node_key, probe_key

HOME_ASSISTANT: Final = "homeassistant"
BROKER: Final = "vagus-broker"
CONTROLLER: Final = "vagus-controller"
AGENT: Final = "vagus-agent"
# The controller is on the broker's machine.
_LOCAL: Final = ("127.0.0.1", "::1", "localhost")
_HOST: Final = re.compile(r"[A-Za-z0-9]([A-Za-z0-9.-]*[A-Za-z0-9])?")
# A Raspberry Pi has no clock battery and boots in the past.
_VALID: Final = ("-startdate", "20000101000000Z", "-enddate", "20991231235959Z")

_OPENSSL: Final = """\
[ca]
default_ca = vagus
[vagus]
database = index
new_certs_dir = .
rand_serial = yes
default_md = sha256
policy = names
[names]
commonName = supplied
[authority]
basicConstraints = critical, CA:true, pathlen:0
keyUsage = critical, keyCertSign, cRLSign
subjectKeyIdentifier = hash
[server]
basicConstraints = critical, CA:false
keyUsage = critical, digitalSignature
extendedKeyUsage = serverAuth
subjectKeyIdentifier = hash
authorityKeyIdentifier = keyid
subjectAltName = {names}
"""


def provision(config: Config, directory: Path, addresses: Sequence[str], say: Callable[[str], None]) -> None:
    """Makes what is missing, and all that follows from it. `addresses`: where nodes look for the broker; none: its
    certificate stays as it is. Raises Refused before anything is written."""
    broker, nodes = directory / "broker", directory / "nodes"
    join = config.join
    added = [entry.name for entry in book.read(config.http.accounts).nodes] if join is not None else []
    names = list(dict.fromkeys((*config.nodes, *added)))
    if join is not None and _is_ansibles(broker):
        _add_users(broker / "passwords", names, read_fleet_key(Path(config.fleet_key_file)), say)
        return
    if join is not None and not addresses and not (broker / "certificate.pem").exists():
        # The second is the controller's own machine's, once it is a node.
        addresses = (join.address, *(str(network[1]) for network in join.backup_networks))
    _check(config, broker, addresses)
    owners = _owners(BROKER, CONTROLLER)
    key = _fleet_key(Path(config.fleet_key_file), owners[CONTROLLER], say)

    _folder(broker, owners[BROKER])
    if not (broker / "ca.key").exists():
        _make_authority(broker)
        say(f"{broker / 'ca.pem'}: new CA, used only for the broker")
    authority = (broker / "ca.pem").read_text()
    if addresses:
        hosts = list(dict.fromkeys((*_LOCAL, *addresses)))
        secret, certificate = _certified(broker, hosts)
        _write(broker / "key.pem", secret, owners[BROKER])
        _write(broker / "certificate.pem", certificate, owners[BROKER])
        say(f"{broker / 'certificate.pem'}: for {', '.join(hosts)}")
    if join is not None and not Path(join.certificate_file).exists():
        secret, certificate = _certified(broker, [join.address])
        text = f"# For curl --pinnedpubkey: {_pin(secret)}\n{certificate}{secret}"
        _write(Path(join.certificate_file), text, owners[CONTROLLER])
        say(f"{join.certificate_file}: for {join.address}, where new nodes join")
    if not (broker / "mosquitto.conf").exists():
        _write(broker / "mosquitto.conf", mosquitto.settings(), owners[BROKER])
    guests = [HOME_ASSISTANT] if config.home_assistant.enabled else []
    users = {user: broker_password(key, user) for user in (config.mqtt.username, *names, *guests)}
    lines = "".join(mosquitto.password_line(user, password) + "\n" for user, password in users.items())
    # mosquitto wants to be the owner of these two.
    _write(broker / "passwords", lines, owners[BROKER], 0o400, own=True)
    prefix = config.home_assistant.prefix if guests else ""
    acl = mosquitto.acl(config.fleet, controller=config.mqtt.username, home_assistant=prefix)
    _write(broker / "acl", acl, owners[BROKER], 0o400, own=True)
    for user in guests:
        _write(broker / f"{user}-password", users[user] + "\n", (0, 0), 0o600)
    say(f"{broker / 'passwords'}: for {', '.join(users)}")

    _write(Path(config.mqtt.password_file), users[config.mqtt.username] + "\n", owners[CONTROLLER])
    _write(Path(config.mqtt.ca_file), authority, (0, 0), 0o644)

    _folder(nodes, (0, 0), 0o700)
    for left in {*nodes.glob("*.tar")} - {nodes / f"{node}.tar" for node in config.nodes}:
        left.unlink()
    made = int(Path(config.fleet_key_file).stat().st_mtime)
    for node in config.nodes:
        own = {"keys.toml": keys_file(key, node), "mqtt-password": users[node] + "\n"}
        _write(nodes / f"{node}.tar", archive(own, authority, made), (0, 0), 0o600)
        say(f"{nodes / f'{node}.tar'}")


def _add_users(passwords: Path, names: Sequence[str], key: bytes, say: Callable[[str], None]) -> None:
    """Ansible made the broker, with passwords of its own for the nodes of its inventory: these stay. `names`: of all
    nodes."""
    there = {line.partition(":")[0]: line for line in passwords.read_text().splitlines()}
    ours = {user: mosquitto.password_line(user, broker_password(key, user)) for user in (*there, *names)}
    lines = {user: ours[user] for user in names} | {user: line for user, line in there.items() if line != ours[user]}
    _write(passwords, "".join(f"{lines[user]}\n" for user in sorted(lines)), _owners(BROKER)[BROKER], 0o400, own=True)
    say(f"{passwords}: for {', '.join(sorted(lines))}")


def keys_file(fleet_key: bytes, node: str) -> str:
    return (
        f"# Keys of node {node}: its keys_file, mode 0640\n"
        f'node = "{node_key(fleet_key, node).hex()}"\nprobe = "{probe_key(fleet_key).hex()}"\n'
    )


# --- what is refused, before anything is written ----------------------------------------------------------------------


def _check(config: Config, broker: Path, addresses: Sequence[str]) -> None:
    if not config.nodes and config.join is None:
        raise Refused("nodes: missing from the settings: list every node of the fleet")
    for key in ("username", "password_file", "ca_file"):
        if not getattr(config.mqtt, key):
            raise Refused(f"mqtt.{key}: missing from the settings; see `vagus-controller example controller.toml`")
    if _is_ansibles(broker):
        raise Refused(f"{broker} is managed by Ansible: change the inventory and run site.yml")
    for address in addresses:
        if not _is_address(address) and not _HOST.fullmatch(address):
            raise Refused(f"{address!r} is neither an address nor a host name")
    if shutil.which("openssl") is None:
        raise Refused("openssl is not installed: apt-get install openssl")
    if not addresses and not (broker / "certificate.pem").exists():
        raise Refused("list every address at which nodes reach the broker: its certificate is only valid for those")


def _is_ansibles(broker: Path) -> bool:
    try:
        return "Ansible" in (broker / "acl").read_text().partition("\n")[0]
    except FileNotFoundError:
        return False


def _is_address(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True


def _owners(*names: str) -> dict[str, tuple[int, int]]:
    """Each service's user and group; who is not root makes files of its own."""
    if os.geteuid() != 0:
        return dict.fromkeys(names, (os.geteuid(), os.getegid()))
    there = {user.pw_name: (user.pw_uid, user.pw_gid) for user in pwd.getpwall()}
    if missing := [name for name in names if name not in there]:
        commands = "; ".join(f"useradd --system --no-create-home --shell /usr/sbin/nologin {name}" for name in missing)
        raise Refused(f"there is no user {' and no user '.join(missing)}: {commands}")
    return {name: there[name] for name in names}


# --- files -----------------------------------------------------------------------------------------------------------


def _fleet_key(file: Path, owner: tuple[int, int], say: Callable[[str], None]) -> bytes:
    if not file.exists():
        _folder(file.parent, owner)
        _write(file, secrets.token_hex(KEY_BYTES) + "\n", owner)
        say(f"{file}: new fleet key. Back it up on another machine.")
    return read_fleet_key(file)


def _folder(folder: Path, owner: tuple[int, int], mode: int = 0o750) -> None:
    """One that is there stays as it is: /etc/vagus is everybody's."""
    if not folder.exists():
        folder.mkdir(parents=True)
        if os.geteuid() == 0:
            os.chown(folder, 0, owner[1])
        folder.chmod(mode)


def _write(file: Path, content: str | bytes, owner: tuple[int, int], mode: int = 0o640, *, own: bool = False) -> None:
    """Root's and the service's group's; with `own` the service's."""
    _folder(file.parent, owner)
    data = content.encode() if isinstance(content, str) else content
    kept_files.write(file, data, mode, (owner[0] if own else 0, owner[1]))


def archive(own: Mapping[str, str], authority: str, made: int, settings: str = "") -> bytes:
    """By names of owners, which tar looks up where it unpacks. `made`: the time of all its files; `settings`: the
    agent's, where it has none yet."""
    members = [("etc/vagus", 0o755, "root", None), ("etc/vagus/ca.pem", 0o644, "root", authority)]
    members += [("etc/vagus/agent.toml", 0o644, "root", settings)] if settings else []
    members += [("etc/vagus/agent", 0o750, AGENT, None)]
    members += [(f"etc/vagus/agent/{name}", 0o640, AGENT, text) for name, text in own.items()]
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, mode, group, text in members:
            member = tarfile.TarInfo(name)
            member.mode, member.uname, member.gname, member.mtime = mode, "root", group, made
            member.type = tarfile.DIRTYPE if text is None else tarfile.REGTYPE
            content = (text or "").encode()
            member.size = len(content)
            tar.addfile(member, io.BytesIO(content))
    return buffer.getvalue()


# --- the broker's authority and certificate, by openssl --------------------------------------------------------------


def _make_authority(broker: Path) -> None:
    with TemporaryDirectory(dir=broker) as work:
        _request(work, "vagus broker authority", "localhost")
        _openssl(
            work, "ca", "-selfsign", "-extensions", "authority", "-keyfile", "key", "-in", "request", "-out", "pem"
        )
        _write(broker / "ca.pem", Path(work, "pem").read_text(), (0, 0), 0o644)
        # Last: where it is, the authority is whole.
        _write(broker / "ca.key", Path(work, "key").read_text(), (0, 0), 0o600)


def _certified(broker: Path, names: Sequence[str]) -> tuple[str, str]:
    """A new key, and its certificate for these names."""
    with TemporaryDirectory(dir=broker) as work:
        _request(work, "vagus broker", *names)
        signed_by = ("-keyfile", str(broker / "ca.key"), "-cert", str(broker / "ca.pem"))
        _openssl(work, "ca", "-extensions", "server", *signed_by, "-in", "request", "-out", "pem")
        return Path(work, "key").read_text(), Path(work, "pem").read_text()


def _pin(key: str) -> str:
    """SHA-256 of the public key, as curl wants it."""
    argv = ["openssl", "pkey", "-pubout", "-outform", "DER"]
    public = subprocess.run(argv, input=key.encode(), capture_output=True, check=True, timeout=60).stdout
    return f"sha256//{b64encode(hashlib.sha256(public).digest()).decode()}"


def _request(work: str, subject: str, *names: str) -> None:
    shown = ", ".join(f"{'IP' if _is_address(name) else 'DNS'}:{name}" for name in names)
    Path(work, "settings").write_text(_OPENSSL.format(names=shown))
    Path(work, "index").touch()
    _openssl(work, "genpkey", "-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256", "-out", "key")
    _openssl(work, "req", "-new", "-key", "key", "-subj", f"/CN={subject}", "-out", "request")


def _openssl(work: str, command: str, *arguments: str) -> None:
    settings = {"ca": ("-batch", "-notext", "-config", "settings", *_VALID), "req": ("-config", "settings")}
    argv = ["openssl", command, *settings.get(command, ()), *arguments]
    done = subprocess.run(argv, cwd=work, capture_output=True, text=True, check=False, timeout=600)
    if done.returncode != 0:
        raise Refused(f"openssl {command}: {done.stderr.strip()}")
