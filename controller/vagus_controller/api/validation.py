"""Rewrites request validation errors to name the field, the allowed values and the value that was sent.

Litestar's and msgspec's own messages are cryptic ("Expected `float` <= 2592000.0") and omit the value.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Mapping, Sequence
from typing import Any, Final, Literal, get_args, get_origin

import msgspec

from vagus_controller.accounts.model import name_trouble
from vagus_controller.api.auth import Asked
from vagus_controller.models.durations import seconds
from vagus_protocol.messages import NAME_PATTERN
from vagus_protocol.topics import NAME_RULE
from vagus_runtime.settings import show

_KINDS: Final = {
    "str": "text",
    "int": "a whole number",
    "float": "a number",
    "bool": "true or false",
    "array": "a list",
    "object": "an object {…}",
    "null": "null",
}
_BOUNDS: Final = {"<=": "at most", "<": "below", ">=": "at least", ">": "above"}
_KIND: Final = re.compile(r"Expected `([^`]+)`, got `")
_BOUND: Final = re.compile(r"Expected `(?:int|float)` ([<>]=?) (\S+)")
_LENGTH: Final = re.compile(r"Expected `(\w+)` of length ([<>]=) (\d+)")
_FIELD: Final = re.compile(r"Object (contains unknown|missing required) field `([^`]*)`")
_ITEM: Final = re.compile(r"(\w+)\[(\d+)\]$")
_NOTHING: Final = object()
# Durations above this many seconds are not also shown in larger units, because that would be no clearer.
_FAR_OFF_S: Final = 1e10


async def keep_body(request: Asked) -> None:
    """Store the raw request body before the route parses it, so that `mistakes` can quote the invalid values."""
    if request.method != "GET":
        request.state.asked = await request.body()


def mistakes(request: Asked, found: Sequence[Mapping[str, Any]]) -> str:
    """Describe validation errors in plain words. `found` is the `extra` of Litestar's `ValidationException`."""
    return "; ".join(_mistake(request, str(each.get("key", "data")), str(each.get("message", ""))) for each in found)


def _mistake(request: Asked, key: str, message: str) -> str:
    body = _body(request)
    kinds = _kinds(request)
    if key == "data" and message == "'data'":
        return f"the request has no body; expected an object with {_names(kinds)}"
    if field := _FIELD.match(message):
        name = field[2]
        if field[1] == "missing required":
            return f"{name}: is missing"
        near = difflib.get_close_matches(name, kinds, n=1)
        return f"{name}: unknown field; " + (f"did you mean {near[0]}?" if near else f"valid fields: {_names(kinds)}")
    given = _NOTHING if "password" in key else _given(request, body, key)
    but = "" if given is _NOTHING else f", not {_shown(key, given)}"
    where = "the request body" if key == "data" else f"{key}:"
    if kind := _KIND.match(message):
        # Do not offer "null" as a choice, because a query string cannot express it.
        allowed = [_KINDS.get(each, each) for each in kind[1].split(" | ") if each != "null"]
        return f"{where} must be {' or '.join(allowed)}{but}"
    if bound := _BOUND.match(message):
        but = "" if given is _NOTHING else f", not {_shown(key, given).strip(chr(34))}"
        return f"{where} must be {_BOUNDS[bound[1]]} {_shown(key, float(bound[2]))}{but}"
    if length := _LENGTH.match(message):
        unit = "characters" if length[1] == "str" else "entries"
        if length[2] == ">=":
            return (
                f"{where} must not be empty" if length[3] == "1" else f"{where} must have at least {length[3]} {unit}"
            )
        many = "" if given is _NOTHING or not hasattr(given, "__len__") else f", not {len(given)}"
        return f"{where} must have at most {length[3]} {unit}{many}"
    if message.startswith("Expected `str` matching regex"):
        rule = NAME_RULE if NAME_PATTERN[:12] in message else name_trouble("")
        return f"{where} {show(given)} is not a valid name: use {rule}"
    choices = _choices(kinds.get(key))
    if message.startswith("Invalid enum value") and choices:
        return f"{where} must be one of {', '.join(choices)}{but}"
    return f"{where} {message[:1].lower()}{message[1:] or 'is wrong'}"


def _body(request: Asked) -> Any:
    try:
        return msgspec.json.decode(request.state.get("asked") or b"null")
    except (msgspec.DecodeError, RecursionError):
        return None


def _given(request: Asked, body: Any, key: str) -> Any:
    if key == "data":
        return body
    if item := _ITEM.match(key):
        entries = body.get(item[1]) if isinstance(body, dict) else None
        return entries[int(item[2])] if isinstance(entries, list) and int(item[2]) < len(entries) else _NOTHING
    if isinstance(body, dict) and key in body:
        return body[key]
    for told in (request.query_params, request.path_params):
        if key in told:
            return told[key]
    return _NOTHING


def _shown(key: str, value: Any) -> str:
    """Format a value as the client wrote it. Long durations are also shown in larger units."""
    if isinstance(value, float) and value.is_integer() and abs(value) <= 2**53:
        value = int(value)
    if isinstance(value, dict):
        return "an object"
    if value is None:
        return "null"
    return show(value) + (f" ({seconds(value)})" if key.endswith("_s") and _is_long(value) else "")


def _is_long(value: Any) -> bool:
    return isinstance(value, int | float) and 120 <= value < _FAR_OFF_S


def _kinds(request: Asked) -> dict[str, Any]:
    """Return the type of each body field by name or, without a body, of each parameter of the route and its
    dependencies.
    """
    handler: Any = request.route_handler
    parameters = dict(handler.parsed_fn_signature.parameters)
    for provided in handler.resolve_dependencies().values():
        parameters |= provided.parsed_fn_signature.parameters
    found = {name: field.raw for name, field in parameters.items() if name != "data"}
    if "data" in parameters:
        kind = parameters["data"].annotation
        if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
            found = {field.name: field.type for field in msgspec.structs.fields(kind)}
    return found


def _choices(kind: Any) -> list[str]:
    if get_origin(kind) is Literal:
        return [str(each) or '""' for each in get_args(kind)]
    # Look for a `Literal` inside `Annotated` or an optional type.
    return next((found for part in get_args(kind) if (found := _choices(part))), [])


def _names(kinds: Mapping[str, Any]) -> str:
    return ", ".join(kinds)
