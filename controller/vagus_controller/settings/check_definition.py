"""Turns what the owner has typed into the target and the options that an agent gets. Does no I/O."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final
from urllib.parse import quote

from msgspec.structs import replace

from vagus_controller.config import CheckConfig
from vagus_controller.core.checks.reach import Reach, reach_of
from vagus_controller.models.service_checks import StoredCheck
from vagus_protocol.checks import CheckTarget, is_same_server, parse_target, split_text, with_text

# A target's scheme, host, port, path and the rest. An IPv6 address counts as a port, and so stays as it is.
_PARTS: Final = re.compile(r"(\w+://|)([^/:?#]*)([^/?#]*)(/?)([^?#]*)(.*)", re.DOTALL)
_UNENCODED: Final = re.compile(r"[^\0-\x1f!-\x7f]+")


def clean_name(name: str) -> str:
    return " ".join(unicodedata.normalize("NFC", name).split())


def host_of(target: str) -> str:
    parsed = parse_target(target)
    return parsed.host if isinstance(parsed, CheckTarget) else ""


def stays_on_node(check: StoredCheck) -> bool:
    """A loopback target is another service on every node. Release 0.9 has not recorded who chose a check's node."""
    return check.pinned or reach_of(host_of(check.target)) is Reach.MACHINE


def as_stored(entry: CheckConfig, controller: str = "") -> StoredCheck:
    return StoredCheck(
        target=ascii_target(with_text(entry.target.strip(), entry.text)),
        node=entry.node,
        pinned=bool(entry.node),
        accept_self_signed=entry.accept_self_signed,
        status=entry.status,
        timeout_s=entry.timeout_s,
        public=entry.public,
        critical=entry.critical,
        declared_by=controller,
    )


def as_config(name: str, check: StoredCheck) -> CheckConfig:
    target, text = split_text(check.target)
    return CheckConfig(
        name=name,
        target=target,
        node=check.node if stays_on_node(check) else "",
        status=check.status,
        text=text,
        timeout_s=check.timeout_s,
        accept_self_signed=check.accept_self_signed,
        critical=check.critical,
        public=check.public,
    )


def ascii_target(target: str) -> str:
    """Return `target` as a browser would send it: host names in the form xn--…, and the path percent-encoded."""
    url, text = split_text(target.strip())
    parts = _PARTS.fullmatch(url.strip())
    assert parts is not None
    scheme, host, port, slash, path, rest = parts.groups()
    tail = _ascii_name(path) + rest if scheme.lower() == "dns://" else _UNENCODED.sub(_percent_encode, path + rest)
    return with_text(f"{scheme}{_ascii_name(host)}{port}{slash}{tail}", text)


def _percent_encode(found: re.Match[str]) -> str:
    return quote(found[0], errors="replace")


def _ascii_name(name: str) -> str:
    if not name.isascii():
        import idna

        # Python's own codec follows an older standard, and would turn faß.example into another host, fass.example.
        with suppress(UnicodeError):
            return idna.encode(name, uts46=True).decode()
    return name


def with_changes(before: StoredCheck, fields: Mapping[str, Any]) -> StoredCheck:
    """Set the given fields. `text` is one of them, and `target` does not include it.

    A pinned certificate is forgotten when the check leads to another server, or no longer accepts self-signed ones.
    """
    url, text = split_text(before.target)
    others = {field: value for field, value in fields.items() if field not in ("target", "text")}
    target = ascii_target(with_text(fields.get("target", url).strip(), fields.get("text", text)))
    after = replace(before, target=target, **others)
    is_other_server = "certificate" not in fields and not is_same_server(target, before.target)
    return replace(after, certificate="") if is_other_server or not after.accept_self_signed else after
