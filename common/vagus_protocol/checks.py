"""The rules for checks that the controller orders. The controller and the agent both apply them."""

from __future__ import annotations

import hashlib
import re
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Final, Literal, NamedTuple
from urllib.parse import quote, unquote, urlsplit

from msgspec.structs import replace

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
MAX_TEXT_LENGTH: Final = 100
MAX_BODY_BYTES: Final = 512 << 10
# The default limit for one run with all of its redirects, and the limits that the owner can choose.
TIMEOUT_S: Final = 10.0
MIN_TIMEOUT_S: Final = 1.0
MAX_TIMEOUT_S: Final = 30.0
# A run has this many more seconds for its lookups. The C library waits 5 s for each name server that is off.
LOOKUPS_S: Final = 12.0
DNS_TYPES: Final = ("A", "AAAA", "CNAME", "MX", "NS", "PTR", "SOA", "SRV", "TXT")
CONSENT_COMMAND: Final = "sudo vagus-agent setup --read-private-pages"

_PORTS: Final = {"http": 80, "https": 443, "dns": 53, "ping": 0}
_TEXT_PREFIX: Final = "text+"
_FINGERPRINT: Final = re.compile(r"[0-9a-f]{64}")
_HOST_NAME: Final = re.compile(r"([a-z0-9_-]{1,63}\.)*[a-z0-9_-]{1,63}\.?")
# The C library takes names such as 2852039166 and 0xa9.0376.1 for IPv4 addresses.
_NUMERIC_END: Final = re.compile(r"(.*\.)?(\d+|0x[0-9a-f]*)\.?")
# The metadata services of AWS, Google Cloud and Alibaba Cloud also answer outside the link-local networks.
_METADATA: Final = frozenset(map(ip_address, ("fd00:ec2::254", "fd20:ce::254", "100.100.100.200")))
# The last 32 bits of these addresses are an IPv4 address: mapped, translated, compatible and NAT64.
_EMBEDDING: Final = tuple(
    map(ip_network, ("::ffff:0:0/96", "::ffff:0:0:0/96", "::/96", "64:ff9b::/96", "64:ff9b:1::/48"))
)
# The networks that are set aside for examples count as public, although Python calls them private.
_EXAMPLE_NETWORKS: Final = tuple(
    map(ip_network, ("192.0.2.0/24", "198.51.100.0/24", "203.0.113.0/24", "2001:db8::/32"))
)
_URL: Final = re.compile(r"(?P<scheme>[^:/]+://)(?:[^/?#]*@)?(?P<host>[^/?#]*)(?P<path>[^?#]*).*", re.DOTALL)
_NO_SECRET: Final = re.compile(r"/?|/hidden-[0-9a-f]{4}")
_EXAMPLES: Final = (
    "such as https://nas.example.org/, 192.168.1.1:22, ping://192.168.1.1 or dns://192.168.1.2/example.org"
)


class InvalidCheck(NamedTuple):
    """Why a check cannot be ordered. `field` is the field of `CheckOrder` to correct."""

    field: Literal["name", "target", "status", "timeout_s", "certificate"]
    message: str
    is_link_local: bool = False


class CheckTarget(NamedTuple):
    """A parsed target. `path` includes the query, and is "" for a TCP check. The page must contain `text`."""

    scheme: str
    host: str
    port: int
    path: str = ""
    text: str = ""

    @property
    def is_web(self) -> bool:
        return self.scheme in ("http", "https")

    @property
    def url(self) -> str:
        return f"{self.scheme}://{self.host_header}{self.path}"

    @property
    def question(self) -> tuple[str, str]:
        """The name and the record type of a DNS query."""
        name, _, query = self.path[1:].lower().partition("?")
        kind = query.removeprefix("type=").upper() or "A"
        with suppress(ValueError):
            name = ip_address(name).reverse_pointer if kind == "PTR" else name
        return name, kind

    @property
    def host_header(self) -> str:
        return str(self).removesuffix(":443" if self.scheme == "https" else ":80")

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}" if self.port else host


def validate(order: CheckOrder) -> InvalidCheck | None:
    if problem := check_name(order.name):
        return problem
    url, text = split_text(order.target)
    if len(url) > MAX_TARGET_LENGTH:
        return InvalidCheck("target", f"The target must not be longer than {MAX_TARGET_LENGTH} characters")
    if len(text) > MAX_TEXT_LENGTH or not text.isprintable():
        return InvalidCheck("target", f"The text must be one line of at most {MAX_TEXT_LENGTH} characters")
    endpoint = parse_target(order.target)
    if isinstance(endpoint, InvalidCheck):
        return endpoint
    if order.status is not None and not endpoint.is_web:
        return InvalidCheck("status", "Only an http(s) URL can have an expected status. Remove the status")
    if order.status is not None and not 200 <= order.status <= 599:
        return InvalidCheck("status", "The expected status must be between 200 and 599")
    if order.timeout_s is not None and not MIN_TIMEOUT_S <= order.timeout_s <= MAX_TIMEOUT_S:
        return InvalidCheck("timeout_s", f"The timeout must be between {MIN_TIMEOUT_S:g} and {MAX_TIMEOUT_S:g} seconds")
    if order.certificate and not is_fingerprint(order.certificate):
        return InvalidCheck("certificate", "The certificate must be a fingerprint of 64 hexadecimal digits")
    return None


def is_fingerprint(text: str) -> bool:
    return bool(_FINGERPRINT.fullmatch(text))


def check_name(name: str) -> InvalidCheck | None:
    """A name may be in any script. The refused characters have a meaning in paths, patterns or messages."""
    visible = name.replace("\u200c", "").replace("\u200d", "")
    is_usable = visible.isprintable() and name == name.strip() and set(name).isdisjoint("/*<>`") and name != "(all)"
    if is_usable and len(name) <= MAX_NAME_LENGTH and any(each.isalnum() for each in name):
        return None
    rule = f"1 to {MAX_NAME_LENGTH} characters, with a letter or a digit, and without / * < > or a backtick"
    return InvalidCheck("name", f"The name must have {rule}")


def with_text(url: str, text: str) -> str:
    """Return the target that requires `text` in the page at `url`, such as text+https://nas/#Sign%20in.

    The text is part of the target, so that no release can drop the text and report the rest of the check as up.
    """
    return f"{_TEXT_PREFIX}{url.partition('#')[0]}#{quote(text, safe='', errors='replace')}" if text else url


def split_text(target: str) -> tuple[str, str]:
    """Undo `with_text`."""
    url, _, text = target.removeprefix(_TEXT_PREFIX).partition("#")
    return (url, unquote(text)) if target.startswith(_TEXT_PREFIX) and text else (target, "")


def parse_target(target: str) -> CheckTarget | InvalidCheck:
    """Parse an http(s) URL, a result of `with_text`, HOST:PORT, ping://HOST or dns://SERVER/NAME?type=TYPE.

    The message never repeats the target, which may hold a password.
    """
    if not (target.isascii() and target.isprintable()) or " " in target or "\\" in target:
        return InvalidCheck("target", "The target must be ASCII without spaces. Percent-encode other characters")
    target, text = split_text(target)
    is_url = "://" in target
    try:
        url = urlsplit(target if is_url else f"tcp://{target}")
        host, port = url.hostname or "", url.port
    except ValueError:
        remedy = "In a password, write / ? # as %2F %3F %23" if "@" in target else f"Use a form {_EXAMPLES}"
        return InvalidCheck("target", f"The target has an invalid host or port. {remedy}")
    if "@" in url.netloc:
        return InvalidCheck("target", "Only an http(s) URL can have a username or password. Remove them")
    has_form = url.scheme in _PORTS if is_url else port is not None and url.netloc == target
    if url.scheme == "udp":
        return InvalidCheck("target", "A UDP port cannot be checked. Use ping://HOST, or a TCP port of the service")
    if not has_form or not host or port == 0:
        return InvalidCheck("target", f"The target must be a URL or host:port, {_EXAMPLES}")
    path = f"{url.path or '/'}{'?' if url.query else ''}{url.query}" if is_url else ""
    parsed = CheckTarget(url.scheme, host, port or _PORTS[url.scheme], path, text)
    return _check_host(host) or _check_kind(parsed) or parsed


def is_same_server(one: str, other: str) -> bool:
    """Return whether two targets are valid, and have the same host and port."""
    targets = parse_target(one), parse_target(other)
    return all(isinstance(each, CheckTarget) for each in targets) and str(targets[0]) == str(targets[1])


def _check_kind(target: CheckTarget) -> InvalidCheck | None:
    if target.text and not target.is_web:
        return InvalidCheck("target", "Only an http(s) URL can have an expected text. Remove the text")
    if target.scheme == "ping" and (target.port or target.path != "/"):
        return InvalidCheck("target", "A ping has neither a port nor a path. Use a form such as ping://192.168.1.1")
    if target.scheme == "dns":
        name, kind = target.question
        if len(name) > 253 or not _HOST_NAME.fullmatch(name):
            message = "A DNS query needs the name to look up. Use a form such as dns://192.168.1.2/example.org"
            return InvalidCheck("target", message)
        if kind not in DNS_TYPES:
            return InvalidCheck("target", f"A DNS query may end with ?type= and one of {', '.join(DNS_TYPES)}")
    return None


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
    if address.is_multicast:
        return InvalidCheck("target", "A multicast address cannot be checked. Use the address of one device")
    return None


def is_link_local(address: IPv4Address | IPv6Address) -> bool:
    """Return whether an address is link-local in any spelling, or belongs to a cloud's metadata service."""
    if isinstance(address, IPv6Address) and address.scope_id is not None:
        return True
    address = _unwrapped(address)
    return address.is_link_local or address in _METADATA


def is_private(server: IPv4Address | IPv6Address, local: IPv4Address | IPv6Address) -> bool:
    """Return whether a connection from `local` to `server` stays on the node, in a LAN or in the tailnet.

    The devices of a home have public IPv6 addresses, and the home's networks share at least the first 48 bits.
    """
    if server == local or (server.version == 6 and server.packed[:6] == local.packed[:6]):
        return True
    server = _unwrapped(server)
    is_site_local = isinstance(server, IPv6Address) and server.is_site_local
    return is_site_local or not (server.is_global or any(server in network for network in _EXAMPLE_NETWORKS))


def _unwrapped(address: IPv4Address | IPv6Address) -> IPv4Address | IPv6Address:
    """Return the IPv4 address that an IPv6 address stands for, or else the address itself."""
    if not isinstance(address, IPv6Address):
        return address
    if any(address in network for network in _EMBEDDING):
        return IPv4Address(address.packed[-4:])
    return address.sixtofour or address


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
    return hashlib.sha256(encode(replace(order, login="") if order.login else order)).hexdigest()[:12]
