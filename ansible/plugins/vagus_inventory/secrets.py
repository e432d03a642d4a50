"""Validates the fleet's secrets, generates missing ones, and derives each node's keys from them.

The secrets file contains `fleet_key` (64 hex digits), `passwords` (by broker user), `operator_password`, `wireguard`
(private keys by node), and `ca` and `broker` (each a key and a certificate in PEM). During a key rotation, `next` holds
the `fleet_key` and `passwords` that take effect once every host has them.

`passwords` also has the entries `NODE:key-salt` (see `issued_keys.py` in the controller) and `NODE:unused`, which marks
keys that no machine has had yet. They are in that table because release 0.9 rejects any other.
"""

from __future__ import annotations

import base64
import copy
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, Final

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from vagus_controller.joining import issued_keys
from vagus_install import authority, names
from vagus_inventory import certificates
from vagus_protocol import signing
from vagus_protocol.codec import Rejected

Random = Callable[[int], bytes]
Secrets = dict[str, Any]

CONTROLLER: Final = names.CONTROLLER
HOME_ASSISTANT: Final = names.HOME_ASSISTANT
_SALT: Final = ":key-salt"
_UNUSED: Final = ":unused"
_VALID_KEYS: Final = ("fleet_key", "passwords", "operator_password", "wireguard", "ca", "broker", "next")


def validate(secrets: Mapping[str, Any]) -> list[str]:
    """Return the errors in a secrets file. The messages never include a secret."""
    errors = [
        f"{key}: unknown secret; valid keys are {', '.join(_VALID_KEYS)}" for key in secrets if key not in _VALID_KEYS
    ]
    for prefix, table in (("", secrets), ("next.", secrets.get("next", {}))):
        if not isinstance(table, Mapping):
            errors.append(f"{prefix.rstrip('.')}: must be a table")
            continue
        if "fleet_key" in table and isinstance(key := signing.parse_key(str(table["fleet_key"])), Rejected):
            errors.append(f"{prefix}fleet_key: {key.reason}")
        passwords = table.get("passwords", {})
        if not isinstance(passwords, Mapping):
            errors.append(f"{prefix}passwords: must be a table of user: password")
        else:
            errors += [f"{prefix}passwords.{user}: is empty" for user, password in passwords.items() if not password]
    tunnels = secrets.get("wireguard", {})
    if not isinstance(tunnels, Mapping):
        errors.append("wireguard: must be a table of node: key")
        tunnels = {}
    for node, key in tunnels.items():
        try:
            public_key(str(key))
        except ValueError:
            errors.append(f"wireguard.{node}: is not a WireGuard key; remove the line to generate a new one")
    for name in ("ca", "broker"):
        pair = secrets.get(name)
        if name in secrets and not (isinstance(pair, Mapping) and {"key", "certificate"} <= set(pair)):
            errors.append(f"{name}: must contain key and certificate")
    return errors


def generate_missing(
    secrets: Mapping[str, Any],
    *,
    users: Iterable[str],
    tunnels: Iterable[str],
    hosts: Sequence[str] | None,
    random: Random,
    joined: Mapping[str, str] = MappingProxyType({}),
    absent: Collection[str] = (),
) -> tuple[Secrets, list[str]]:
    """Return a copy of `secrets` with everything missing generated, and a description of each new secret.

    `hosts` are the names and addresses that the broker's certificate must cover, or None if the user supplies the
    certificate. The certificate is renewed when `hosts` changes; no other secret is changed, except by a join. `joined`
    has the salts of the nodes that were added with a join line, which keep the keys of their last join. `absent` names
    the nodes that this run leaves out.
    """
    updated = copy.deepcopy(dict(secrets))
    users = list(users)
    if "fleet_key" in updated:
        for user in {*joined} & {*users}:
            _adopt_join(updated, user, joined[user])
    unused = [user for user in absent if not is_handed_out(updated, user)]
    generated = _add_keys(updated, users, random)
    passwords = {user: password for user, password in updated["passwords"].items() if not str(user).endswith(_UNUSED)}
    updated["passwords"] = passwords | {user + _UNUSED: "no machine has had these keys" for user in unused}
    if "operator_password" not in updated:
        updated["operator_password"] = _generate_password(random)
        generated.append("operator's password for the page")
    keys = updated.setdefault("wireguard", {})
    for node in tunnels:
        if node not in keys:
            keys[node] = base64.b64encode(random(32)).decode()
            generated.append(f"WireGuard key of {node}")
    if hosts is not None:
        if "ca" not in updated:
            updated["ca"] = authority.create_ca()
            generated.append("the broker's CA")
            updated.pop("broker", None)
        wanted = certificates.sorted_hosts(hosts)
        if "broker" not in updated or set(authority.certificate_hosts(updated["broker"]["certificate"])) != set(wanted):
            updated["broker"] = authority.issue_server_certificate(updated["ca"], wanted)
            generated.append(f"certificate of the broker for {', '.join(wanted)}")
    return updated, generated


def _adopt_join(secrets: Secrets, node: str, salt: str) -> None:
    passwords = secrets.setdefault("passwords", {})
    if node in passwords and salt in ("", passwords.get(node + _SALT)):
        return
    passwords[node] = joined_password(secrets, node, salt)
    passwords.pop(node + _SALT, None)
    if salt:
        passwords[node + _SALT] = salt
        secrets.get("wireguard", {}).pop(node, None)


def node_names(secrets: Mapping[str, Any]) -> set[str]:
    """Return the nodes that have a password."""
    return {user for user in map(str, secrets.get("passwords", {})) if ":" not in user} - {CONTROLLER, HOME_ASSISTANT}


def is_handed_out(secrets: Mapping[str, Any], node: str) -> bool:
    passwords = secrets.get("passwords", {})
    return node in passwords and node + _UNUSED not in passwords


def retire(secrets: Mapping[str, Any], nodes: Iterable[str]) -> Secrets:
    """Return a copy of `secrets` in which these nodes have a new salt, and neither a password nor a WireGuard key."""
    updated = copy.deepcopy(dict(secrets))
    passwords = updated.setdefault("passwords", {})
    for node in nodes:
        passwords.pop(node, None)
        updated.get("wireguard", {}).pop(node, None)
        passwords[node + _SALT] = issued_keys.next_salt(
            bytes.fromhex(updated["fleet_key"]), passwords.get(node + _SALT, "")
        )
    return updated


def key_salts(secrets: Mapping[str, Any]) -> dict[str, str]:
    """Return the salt of every present and former node, or ""."""
    passwords = secrets.get("passwords", {})
    salts = {user.removesuffix(_SALT): str(salt) for user, salt in passwords.items() if str(user).endswith(_SALT)}
    return issued_keys.listed_salts(salts, {*salts, *node_names(secrets)}, bytes.fromhex(secrets["fleet_key"]))


def stage_next(secrets: Mapping[str, Any], users: Iterable[str], random: Random) -> tuple[Secrets, list[str]]:
    """Return a copy of `secrets` with new keys staged under `next`, and a description of each new key.

    Keys left by an interrupted rotation are kept, so that the rotation resumes.
    """
    updated = copy.deepcopy(dict(secrets))
    generated = _add_keys(updated.setdefault("next", {}), users, random)
    return updated, [f"next {description}" for description in generated]


def promote_next(secrets: Mapping[str, Any], entries: Sequence[str]) -> Secrets:
    """Return a copy of `secrets` in which staged keys have replaced the current ones.

    `entries` selects what to take from `next`: "passwords", "fleet_key" or both.
    """
    updated = copy.deepcopy(dict(secrets))
    pending = updated.get("next", {})
    for name in entries:
        value = pending.pop(name, None)
        updated[name] = updated.get(name, {}) | value if isinstance(value, dict) else value or updated[name]
        if name == "fleet_key" and value:
            passwords = updated.get("passwords", {})
            updated["passwords"] = {user: each for user, each in passwords.items() if not str(user).endswith(_SALT)}
    if not pending:
        updated.pop("next", None)
    return updated


def joined_password(secrets: Mapping[str, Any], node: str, salt: str = "") -> str:
    """Return the broker password that the controller derived for a node added with the one-line installer."""
    return signing.broker_password(bytes.fromhex(secrets["fleet_key"]), node, salt)


def node_keys(secrets: Mapping[str, Any], node: str) -> dict[str, str]:
    """Derive the keys with which `node` verifies the controller's decisions and authenticates probes.

    `vagus-controller node-keys` prints the same keys.
    """
    fleet = bytes.fromhex(secrets["fleet_key"])
    salt = issued_keys.listed_salts({node: str(secrets.get("passwords", {}).get(node + _SALT, ""))}, [node], fleet)[
        node
    ]
    return {"node": signing.node_key(fleet, node, salt).hex(), "probe": signing.probe_key(fleet).hex()}


def public_key(private: str) -> str:
    key = X25519PrivateKey.from_private_bytes(base64.b64decode(private, validate=True))
    return base64.b64encode(key.public_key().public_bytes(Encoding.Raw, PublicFormat.Raw)).decode()


def _add_keys(table: Secrets, users: Iterable[str], random: Random) -> list[str]:
    """Add any missing fleet key and user passwords to `table`. Return a description of each new secret."""
    generated = []
    if "fleet_key" not in table:
        table["fleet_key"] = random(signing.KEY_BYTES).hex()
        generated.append("fleet key")
    passwords = table.setdefault("passwords", {})
    for user in users:
        if user not in passwords:
            passwords[user] = _generate_password(random)
            generated.append(f"password of {user}")
    return generated


def _generate_password(random: Random) -> str:
    return base64.urlsafe_b64encode(random(18)).decode()
