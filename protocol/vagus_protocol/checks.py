"""The rules for checks that the controller orders. The controller and the agent both apply them."""

from __future__ import annotations

import hashlib
import re
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Final, Literal, NamedTuple
from urllib.parse import urlsplit

from vagus_protocol.codec import encode
from vagus_protocol.messages import CheckOrder

MAX_CHECKS_PER_NODE: Final = 32
MAX_CHECKS: Final = 256
# The number of trials that can wait for one node.
MAX_TRIALS: Final = 4
MAX_NAME_LENGTH: Final = 63
MAX_TARGET_LENGTH: Final = 300
MAX_REDIRECTS: Final = 5
INTERVAL_S: Final = 30.0
# The limit for one whole run, with all of its lookups and redirects.
TIMEOUT_S: Final = 10.0

_NAME: Final = re.compile(r"[^\W_]([\w .-]*[^\W_])?")
_HOST_NAME: Final = re.compile(r"([a-z0-9_-]{1,63}\.)*[a-z0-9_-]{1,63}\.?")
# The C library takes names such as 2852039166 and 0xa9.0376.1 for IPv4 addresses.
_NUMERIC_END: Final = re.compile(r"(.*\.)?(\d+|0x[0-9a-f]*)\.?")
# The metadata services of AWS, Google Cloud and Alibaba Cloud also answer outside the link-local networks.
_METADATA: Final = frozenset(map(ip_address, ("fd00:ec2::254", "fd20:ce::254", "100.100.100.200")))
# The last 32 bits of these addresses are an IPv4 address: mapped, translated, compatible and NAT64.
_EMBEDDING: Final = tuple(
    map(ip_network, ("::ffff:0:0/96", "::ffff:0:0:0/96", "::/96", "64:ff9b::/96", "64:ff9b:1::/48"))
)
_URL: Final = re.compile(r"(?P<scheme>[^:/]+://)(?:[^/?#]*@)?(?P<host>[^/?#]*)(?P<path>[^?#]*).*", re.DOTALL)
_NO_SECRET: Final = re.compile(r"/?|/hidden-[0-9a-f]{4}")
_EXAMPLES: Final = "such as https://nas.example.org/ or 192.168.1.1:53"


class InvalidCheck(NamedTuple):
    """Why a check cannot be ordered. `field` is the field of `CheckOrder` to correct."""

    field: Literal["name", "target", "status"]
    message: str
    is_link_local: bool = False


class CheckTarget(NamedTuple):
    """A parsed target. `path` includes the query, and is "" for a TCP check."""

    scheme: str
    host: str
    port: int
    path: str = ""

    @property
    def host_header(self) -> str:
        return str(self).removesuffix(":443" if self.scheme == "https" else ":80")

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def validate(order: CheckOrder) -> InvalidCheck | None:
    if len(order.name) > MAX_NAME_LENGTH or not _NAME.fullmatch(order.name):
        rule = f"1 to {MAX_NAME_LENGTH} letters, digits, spaces or . _ -, and start and end with a letter or digit"
        return InvalidCheck("name", f"The name must have {rule}")
    if len(order.target) > MAX_TARGET_LENGTH:
        return InvalidCheck("target", f"The target must not be longer than {MAX_TARGET_LENGTH} characters")
    endpoint = parse_target(order.target)
    if isinstance(endpoint, InvalidCheck):
        return endpoint
    if order.status is not None and endpoint.scheme == "tcp":
        return InvalidCheck("status", "Only a URL can have an expected status")
    if order.status is not None and not 200 <= order.status <= 599:
        return InvalidCheck("status", "The expected status must be between 200 and 599")
    return None


def parse_target(target: str) -> CheckTarget | InvalidCheck:
    """Parse an http or https URL, or HOST:PORT. The message never repeats the target, which may hold a password."""
    if not (target.isascii() and target.isprintable()) or " " in target or "\\" in target:
        return InvalidCheck("target", "The target must be ASCII without spaces. Percent-encode other characters")
    is_url = "://" in target
    try:
        url = urlsplit(target if is_url else f"tcp://{target}")
        host, port = url.hostname or "", url.port
    except ValueError:
        return InvalidCheck("target", f"The target has an invalid host or port. Use a form {_EXAMPLES}")
    if "@" in url.netloc:
        return InvalidCheck("target", "The target must not contain a username or password")
    has_form = url.scheme in ("http", "https") if is_url else port is not None and url.netloc == target
    if not has_form or not host or port == 0:
        return InvalidCheck("target", f"The target must be a URL or host:port, {_EXAMPLES}")
    if problem := _check_host(host):
        return problem
    path = f"{url.path or '/'}{'?' if url.query else ''}{url.query}" if is_url else ""
    return CheckTarget(url.scheme, host, port or (443 if url.scheme == "https" else 80), path)


def _check_host(host: str) -> InvalidCheck | None:
    try:
        address = ip_address(host)
    except ValueError:
        if len(host) <= 253 and _HOST_NAME.fullmatch(host) and not _NUMERIC_END.fullmatch(host):
            return None
        return InvalidCheck("target", "The host must be a name, or an IP address in its usual form such as 192.168.1.1")
    if is_link_local(address):
        message = "Link-local and cloud metadata addresses cannot be checked. Use another address of the device"
        return InvalidCheck("target", message, is_link_local=True)
    return None


def is_link_local(address: IPv4Address | IPv6Address) -> bool:
    """Return whether an address is link-local in any spelling, or belongs to a cloud's metadata service."""
    if isinstance(address, IPv6Address):
        if address.scope_id is not None:
            return True
        if any(address in network for network in _EMBEDDING):
            address = IPv4Address(address.packed[-4:])
        else:
            address = address.sixtofour or address
    return address.is_link_local or address in _METADATA


def without_secrets(target: str) -> str:
    """Return a target without the parts of a URL that may hold a token: the user, the path and the query.

    The path becomes a tag, which is long enough to notice a changed check and too short to reveal the path.
    """
    if (url := _URL.fullmatch(target)) is None:
        return target
    path = url["path"]
    if not _NO_SECRET.fullmatch(path):
        path = f"/hidden-{hashlib.sha256(path.encode(errors='replace')).hexdigest()[:4]}"
    return url["scheme"] + url["host"] + path


def revision(order: CheckOrder) -> str:
    """Return the ID of a check's exact definition. A result carries it, so it cannot count for a changed check."""
    return hashlib.sha256(encode(order)).hexdigest()[:12]
