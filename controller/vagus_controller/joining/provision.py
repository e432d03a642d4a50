"""Implements `vagus-controller provision`, which generates the secrets of a manually installed fleet.

The command writes these files:

  - `DIR/broker` holds mosquitto's settings, users, ACL, certificate and key. It also holds the certificate authority
    (CA) that signed the certificate.
  - `DIR/nodes/NODE.tar` holds one node's keys, broker password and CA certificate. On the node, `tar -x -C /` unpacks
    these files to /etc/vagus.
  - The controller's fleet key, broker password and CA certificate go to the paths in the controller's settings.
  - `issued-keys.json`, beside the fleet key, makes sure that a name that is used again gets other keys.

Passwords and node keys are derived from the fleet key. The same fleet key therefore produces the same secrets, and a
new fleet key changes all of them. The CA is random instead, so later runs reuse the existing CA.
"""

from __future__ import annotations

import fcntl
import io
import os
import pwd
import secrets
import tarfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from vagus_controller.config import Config
from vagus_controller.joining import full_disk, issued_keys, key_salts, registry_file
from vagus_controller.joining.registry import Registry
from vagus_controller.settings.loader import ConfigError, read_fleet_key
from vagus_install import authority, mosquitto, plans, record
from vagus_install.machine import AGENT, BROKER, CONTROLLER, BrokerSpec, InstallError, PlannedFile
from vagus_install.names import HOME_ASSISTANT, is_reserved
from vagus_protocol.signing import KEY_BYTES, broker_password, node_key, probe_key
from vagus_runtime import durable

Printer = Callable[[str], None]
Owners = Mapping[str, tuple[int, int]]

# The broker's certificate includes these addresses, because the controller runs on the same machine.
_LOCAL_HOSTS: Final = ("127.0.0.1", "::1", "localhost")


@contextmanager
def exclusive(directory: Path) -> Iterator[None]:
    """Keep other runs of `provision` out. systemd starts one whenever the list of nodes changes, even during setup."""
    if not directory.is_dir():
        yield
        return
    with durable.open_directory(directory / "broker") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def provision(config: Config, directory: Path, addresses: Sequence[str], echo: Printer) -> None:
    """Create the missing secrets, and regenerate the files that are derived from the secrets.

    `addresses` lists the addresses at which nodes reach the broker. An empty list stands for the addresses in the
    broker's current certificate, plus `join.address`. If a precondition is not met, raise `InstallError` before writing
    anything.
    """
    broker, nodes = directory / "broker", directory / "nodes"
    join = config.join
    known = registry_file.read(config.http.accounts) if join is not None else Registry()
    names = list(dict.fromkeys((*config.nodes, *(entry.name for entry in known.nodes))))
    if join is not None and is_managed_by_ansible(directory):
        _add_users(broker, names, known, read_fleet_key(Path(config.fleet_key_file)), echo)
        return
    addresses = addresses or _new_addresses(config, broker)
    _check_preconditions(config, directory, addresses)
    for name in (name for name in names if is_reserved(name, [config.mqtt.username])):
        echo(f"warning: node {name} has the name of a broker user with other rights: rename the node")
    owners = _owners(BROKER, CONTROLLER)
    key = _ensure_fleet_key(Path(config.fleet_key_file), owners, echo)
    # Only a node that has keys gets an archive, so a leftover archive shows that its node has left.
    members = list(dict.fromkeys((*config.nodes, *(each.name for each in known.nodes if each.joined_at is not None))))
    departed = {file.stem for file in nodes.glob("*.tar")} - {*members}
    listed, issued = _plan_issued_keys(config, key, members, departed, echo)
    salts = key_salts.salts_of(known, key, listed)
    guests = [HOME_ASSISTANT] if config.home_assistant.enabled else []
    users = {user: broker_password(key, user, salts.get(user, "")) for user in (config.mqtt.username, *names, *guests)}
    logins = [mosquitto.password_line(user, password) for user, password in users.items()]
    # This comes first, because every other write fails on a full disk.
    full_disk.disable_logins(broker / "passwords", {*logins})

    _write([*issued, *plans.broker_plan(BrokerSpec(), str(broker)).files], owners)
    if not (broker / "ca.key").exists():
        new_ca = authority.create_ca()
        # Write ca.key last. If ca.key exists, later runs assume that the certificate authority is complete.
        _write(
            [
                PlannedFile(f"{broker}/ca.pem", new_ca["certificate"]),
                PlannedFile(f"{broker}/ca.key", new_ca["key"], 0o600),
            ],
            owners,
        )
        echo(f"{broker / 'ca.pem'}: new CA, used only for the broker")
    ca = {"certificate": (broker / "ca.pem").read_text(), "key": (broker / "ca.key").read_text()}
    pair = {}
    if addresses:
        hosts = list(dict.fromkeys((*_LOCAL_HOSTS, *addresses)))
        # The key and the certificate are written separately. Reuse the existing key, so that the two files still match
        # after an interruption between the writes.
        pair = authority.issue_server_certificate(ca, hosts, _read_text(broker / "key.pem"))
        echo(f"{broker / 'certificate.pem'}: for {', '.join(hosts)}")
    spec = BrokerSpec(
        settings="" if (broker / "mosquitto.conf").exists() else mosquitto.settings(),
        acl=mosquitto.acl(
            config.fleet, controller=config.mqtt.username, home_assistant=config.home_assistant.prefix if guests else ""
        ),
        passwords="".join(f"{line}\n" for line in logins),
        **pair,
    )
    files = [
        *plans.broker_plan(spec, str(broker)).files,
        *(PlannedFile(f"{broker}/{user}-password", users[user] + "\n", 0o600) for user in guests),
        PlannedFile(config.mqtt.password_file, users[config.mqtt.username] + "\n", 0o640, CONTROLLER),
        PlannedFile(config.mqtt.ca_file, ca["certificate"]),
        PlannedFile(str(nodes), None, 0o700),
    ]
    if join is not None and _needs_certificate(old := _read_text(Path(join.certificate_file)), join.address, broker):
        files.append(PlannedFile(join.certificate_file, authority.pinned_pem(ca, join.address, old), 0o640, CONTROLLER))
        echo(f"{join.certificate_file}: for {join.address}, where new nodes join")
    _write(files, owners)
    echo(f"{broker / 'passwords'}: for {', '.join(users)}")

    for node in departed:
        (nodes / f"{node}.tar").unlink()
    mtime = int(Path(config.fleet_key_file).stat().st_mtime)
    for node in members:
        node_files = {"keys.toml": keys_file(key, node, salts[node]), "mqtt-password": users[node] + "\n"}
        file, archive = nodes / f"{node}.tar", build_archive(node_files, ca["certificate"], mtime)
        # This runs several times for each new node. Rewriting hundreds of unchanged files would wear an SD card.
        if not file.exists() or file.read_bytes() != archive:
            durable.write(file, archive, owner=(0, 0))
        echo(str(file))


def _plan_issued_keys(
    config: Config, key: bytes, members: Iterable[str], departed: Iterable[str], echo: Printer
) -> tuple[dict[str, str], list[PlannedFile]]:
    """Return the salts of the nodes that the settings file lists, and `issued-keys.json` if that must change."""
    try:
        issued = issued_keys.read(config.fleet_key_file)
    except ConfigError as error:
        if config.nodes:
            raise
        # Nodes with join lines do not depend on the file, and a removed one must still lose its password.
        echo(f"warning: {error}")
        return {}, []
    retired = {name: issued_keys.next_salt(key, issued.get(name, "")) for name in departed}
    renewed = dict.fromkeys(members, "") | issued | retired
    file = PlannedFile(str(issued_keys.path(config.fleet_key_file)), issued_keys.encode(renewed), 0o640, CONTROLLER)
    return issued_keys.listed_salts(renewed, config.nodes, key), [file] if renewed != issued else []


def _new_addresses(config: Config, broker: Path) -> Sequence[str]:
    """Return the addresses for a new broker certificate, or nothing if the current certificate is sufficient."""
    join, certificate = config.join, _read_text(broker / "certificate.pem")
    if join is None or not _needs_certificate(certificate, join.address, broker):
        return ()
    # Include the first address of each backup network. When the controller's machine joins as a node, it gets this
    # address. Other nodes then use this address to reach the broker.
    return (
        *authority.certificate_hosts(certificate),
        join.address,
        *(str(network[1]) for network in join.backup_networks),
    )


def _needs_certificate(certificate: str, host: str, broker: Path) -> bool:
    """Return True if the certificate is missing, or if vagus's CA issued it and it does not cover `host`.

    For a certificate that the user supplied, return False. vagus must not replace such a certificate automatically.
    """
    if not certificate:
        return True
    covers_host = authority.canonical(host) in authority.certificate_hosts(certificate)
    return not covers_host and authority.has_issued(_read_text(broker / "ca.pem"), certificate)


def _add_users(broker: Path, names: Sequence[str], known: Registry, key: bytes, echo: Printer) -> None:
    """Update the password file of a broker that Ansible set up. `names` lists all nodes.

    The passwords that Ansible generated for the nodes in its inventory are kept.
    """
    passwords = broker / "passwords"
    existing = {line.partition(":")[0]: line for line in passwords.read_text().splitlines() if line[:1] != "#"}

    def derive(user: str, salt: str) -> str:
        return mosquitto.password_line(user, broker_password(key, user, salt))

    salts = key_salts.salts_of(known, key, {})
    # A node that has joined again gets a new password, even if the inventory lists it.
    existing |= {
        each.name: derive(each.name, salts[each.name])
        for each in known.nodes
        if salts[each.name] and each.joined_at is not None
    }
    # Only the playbook admits a node of the inventory. Restored settings may list one that has left it.
    lines = {user: derive(user, salts.get(user, "")) for user in names if user in existing or user in salts} | {
        user: line
        for user, line in existing.items()
        if all(line != derive(user, salt) for salt in key_salts.all_salts(known, key, user))
    }
    full_disk.disable_logins(passwords, {*lines.values()})
    spec = BrokerSpec(passwords="".join(f"{lines[user]}\n" for user in sorted(lines)))
    _write(plans.broker_plan(spec, str(broker)).files, _owners(BROKER))
    echo(f"{passwords}: for {', '.join(sorted(lines))}")


def keys_file(fleet_key: bytes, node: str, salt: str = "") -> str:
    return (
        f"# Keys of node {node}: its keys_file, mode 0640\n"
        f'node = "{node_key(fleet_key, node, salt).hex()}"\nprobe = "{probe_key(fleet_key).hex()}"\n'
    )


# --- checks that run before anything is written ----------------------------------------------------------------------


def _check_preconditions(config: Config, directory: Path, addresses: Sequence[str]) -> None:
    if not config.nodes and config.join is None:
        raise InstallError("nodes: missing from the settings: list every node of the fleet")
    for key in ("username", "password_file", "ca_file"):
        if not getattr(config.mqtt, key):
            raise InstallError(f"mqtt.{key}: missing from the settings; see `vagus-controller example controller.toml`")
    broker = directory / "broker"
    if is_managed_by_ansible(directory):
        raise InstallError(f"{broker} is managed by Ansible: change the inventory and run site.yml")
    authority.require([*addresses, *([config.join.address] if config.join else [])])
    if not addresses and not (broker / "certificate.pem").exists():
        raise InstallError(
            "list every address at which nodes reach the broker: its certificate is only valid for those"
        )


def is_managed_by_ansible(directory: Path) -> bool:
    """Return whether Ansible manages the broker.

    The install record normally lists the services that Ansible manages. The playbooks of releases 0.1 and 0.2 wrote no
    such record, so also look for their header in the ACL file.
    """
    acl = _read_text(directory / "broker/acl")
    return bool(acl) and (BROKER in record.read(directory).ansible or acl.startswith("# Written by Ansible"))


def _owners(*names: str) -> dict[str, tuple[int, int]]:
    """Return each service's user and group ID. When not run as root, the current user owns all files."""
    if os.geteuid() != 0:
        return dict.fromkeys(names, (os.geteuid(), os.getegid()))
    system_users = {user.pw_name: (user.pw_uid, user.pw_gid) for user in pwd.getpwall()}
    if missing := [name for name in names if name not in system_users]:
        commands = "; ".join(
            f"sudo useradd --system --no-create-home --shell /usr/sbin/nologin {name}" for name in missing
        )
        raise InstallError(f"there is no user {' and no user '.join(missing)}: {commands}")
    return {name: system_users[name] for name in names}


# --- files -----------------------------------------------------------------------------------------------------------


def _ensure_fleet_key(file: Path, owners: Owners, echo: Printer) -> bytes:
    if not file.exists():
        _write([PlannedFile(str(file), secrets.token_hex(KEY_BYTES) + "\n", 0o640, CONTROLLER)], owners)
        echo(f"{file}: new fleet key. Back it up on another machine.")
    return read_fleet_key(file)


def _read_text(file: Path) -> str:
    return file.read_text() if file.exists() else ""


def _write(files: Iterable[PlannedFile], owners: Owners) -> None:
    """Write the planned files and create missing directories. Existing directories keep their owner and mode.

    This works with or without root, and for any path that the settings specify.
    """
    for file in files:
        path, group = Path(file.path), owners.get(file.group, (0, 0))[1]
        folder = path if file.content is None else path.parent
        if not folder.exists():
            folder.mkdir(parents=True)
            if os.geteuid() == 0:
                os.chown(folder, 0, group)
            folder.chmod(file.mode if file.content is None else 0o750)
        if file.content is not None:
            durable.write(path, file.content.encode(), file.mode, (owners.get(file.owner, (0, 0))[0], group))


def build_archive(node_files: Mapping[str, str], ca: str, mtime: int, settings: str = "") -> bytes:
    """Return a tar archive of a node's files.

    Owners are stored by name, and tar looks up their IDs on the node. `mtime` is the modification time of all files.
    `settings` is the text of agent.toml, or "" to leave that file out.
    """
    members = [("etc/vagus", 0o755, "root", None), ("etc/vagus/ca.pem", 0o644, "root", ca)]
    members += [("etc/vagus/agent.toml", 0o644, "root", settings)] if settings else []
    members += [("etc/vagus/agent", 0o750, AGENT, None)]
    members += [(f"etc/vagus/agent/{name}", 0o640, AGENT, text) for name, text in node_files.items()]
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, mode, group, text in members:
            member = tarfile.TarInfo(name)
            member.mode, member.uname, member.gname, member.mtime = mode, "root", group, mtime
            member.type = tarfile.DIRTYPE if text is None else tarfile.REGTYPE
            content = (text or "").encode()
            member.size = len(content)
            tar.addfile(member, io.BytesIO(content))
    return buffer.getvalue()
