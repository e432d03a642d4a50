"""Turns what the owner has typed into the target and the options that an agent gets. Does no I/O."""

from __future__ import annotations

import re
import secrets
import unicodedata
from base64 import b64encode
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final
from urllib.parse import quote, unquote_to_bytes
from uuid import uuid4

from msgspec.structs import asdict, replace

from vagus_controller.config import CheckConfig
from vagus_controller.core.checks.reach import Reach, reach_of
from vagus_controller.models import push_schedule
from vagus_controller.models.push_schedule import InvalidField
from vagus_controller.models.service_checks import PUSH_TARGET, CheckLogin, PushSchedule, StoredCheck
from vagus_protocol import check_login
from vagus_protocol.checks import CheckTarget, check_name, is_same_server, parse_target, split_text, validate, with_text

# A target's scheme, host, port, path and the rest. An IPv6 address counts as a port, and so stays as it is.
_PARTS: Final = re.compile(r"(\w+://|)([^/:?#]*)([^/?#]*)(/?)([^?#]*)(.*)", re.DOTALL)
_UNENCODED: Final = re.compile(r"[^\0-\x1f!-\x7f]+")
_USER: Final = re.compile(r"(https?://)([^/?#]*)@(.*)", re.DOTALL | re.IGNORECASE)
PUSH_FIELDS: Final = PushSchedule.__struct_fields__


def clean_name(name: str) -> str:
    return " ".join(unicodedata.normalize("NFC", name).split())


def host_of(target: str) -> str:
    parsed = parse_target(target)
    return parsed.host if isinstance(parsed, CheckTarget) else ""


def stays_on_node(check: StoredCheck) -> bool:
    """A loopback target is another service on every node. Release 0.9 has not recorded who chose a check's node."""
    return check.pinned or reach_of(host_of(check.target)) is Reach.MACHINE


def as_stored(entry: CheckConfig, controller: str = "") -> StoredCheck:
    fields = {field: value for field, value in asdict(entry).items() if field not in ("name", "keep_login")}
    return with_changes(StoredCheck(pinned=bool(entry.node), declared_by=controller), fields)


def as_config(name: str, check: StoredCheck) -> CheckConfig:
    """Leave out the token and the login, which nobody may read back."""
    if check.push:
        return CheckConfig(name=name, critical=check.critical, public=check.public, **asdict(check.push))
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
        keep_login=check.login is not None,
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

    `headers`, or a target with a password, replace the whole login. The `PUSH_FIELDS` change the schedule.
    A pinned certificate is forgotten when the check leads to another server, or no longer accepts self-signed ones.
    """
    url, text = split_text(before.target)
    others = {
        field: value for field, value in fields.items() if field not in ("target", "text", "headers", *PUSH_FIELDS)
    }
    url, password = _split_password(fields.get("target", url).strip())
    target = ascii_target(with_text(url, fields.get("text", text)))
    after = replace(before, target=target, **others)
    if password or fields.get("headers") is not None:
        after = replace(after, login=_login(before.login, target, (*password, *(fields.get("headers") or ()))))
    if push := _schedule(after.push, fields):
        after = replace(after, target=target or PUSH_TARGET, push=push, token=after.token or new_token())
    is_other_server = "certificate" not in fields and not is_same_server(target, before.target)
    return replace(after, certificate="") if is_other_server or not after.accept_self_signed else after


def new_token() -> str:
    """Some clients of Healthchecks accept only a UUID."""
    return str(uuid4())


def _schedule(before: PushSchedule | None, fields: Mapping[str, Any]) -> PushSchedule | None:
    """Setting an interval removes the cron schedule, and vice versa."""
    given = {field: fields[field] for field in PUSH_FIELDS if field in fields}
    given |= {field: " ".join(value.split()) for field, value in given.items() if isinstance(value, str)}
    other: dict[str, Any] = {"interval_s": None} if given.get("schedule") else {}
    other |= {"schedule": "", "timezone": ""} if given.get("interval_s") is not None else {}
    after = replace(before or PushSchedule(), **other | given)
    return after if before or after != PushSchedule() else None


def _split_password(url: str) -> tuple[str, tuple[str, ...]]:
    """Return the URL without user:password@, and the header that takes its place, if any."""
    if (match := _USER.fullmatch(url)) is None:
        return url, ()
    user, _, password = match[2].encode(errors="replace").partition(b":")
    pair = b64encode(unquote_to_bytes(user) + b":" + unquote_to_bytes(password)).decode()
    return match[1] + match[3], (f"Authorization: Basic {pair}",) if match[2] else ()


def _login(before: CheckLogin | None, target: str, headers: tuple[str, ...]) -> CheckLogin | None:
    server, headers = _server_of(target), tuple(each.strip() for each in headers)
    if before and (before.server, before.headers) == (server, headers):
        return before
    return CheckLogin(id=secrets.token_hex(16), server=server, headers=headers) if headers else None


def _server_of(target: str) -> str:
    parsed = parse_target(target)
    return f"{parsed.scheme}://{parsed}" if isinstance(parsed, CheckTarget) and parsed.is_web else ""


def has_right_login(check: StoredCheck) -> bool:
    return check.login is None or check.login.server == _server_of(check.target)


def find_problem(name: str, check: StoredCheck) -> InvalidField | None:
    """Return the first rule that the check breaks."""
    if check.push:
        has_options = check.node or check.login or check.accept_self_signed or check.status or check.timeout_s
        if has_options or check.target != PUSH_TARGET:
            message = "A check has either a target, with options such as a node, or the schedule of a job that pushes"
            return InvalidField("target", f"{message}. Remove one of them, or add a second check")
        problem = check_name(name)
        return InvalidField("name", problem.message) if problem else push_schedule.validate(check.push)
    if not check.target:
        return InvalidField("target", "A check needs a target, or the interval or schedule of a job that pushes")
    if problem := validate(check.order(name)):
        return InvalidField(problem.field, problem.message)
    if check.login and not check.login.server:
        return InvalidField("headers", "Only an http(s) URL can have headers. Remove them")
    if not has_right_login(check):
        message = "The login is only for the check's present scheme, host and port. Enter it again, or remove it"
        return InvalidField("headers", message)
    try:
        check_login.parse(check.login.headers if check.login else ())
    except ValueError as error:
        return InvalidField("headers", str(error))
    return None
