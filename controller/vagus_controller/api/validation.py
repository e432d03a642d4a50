"""Rewrites request validation errors to name the field, the allowed values and the value that was sent.

Litestar's and msgspec's own messages are cryptic ("Expected `float` <= 2592000.0") and omit the value.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Mapping, Sequence
from typing import Any, Final, Literal, get_args, get_origin

import msgspec
from litestar.exceptions import HTTPException

from vagus_controller.accounts.model import username_error
from vagus_controller.api.auth import ApiRequest
from vagus_controller.api.encoding import encoding_error
from vagus_protocol.durations import seconds
from vagus_protocol.messages import NAME_PATTERN
from vagus_protocol.topics import NAME_RULE
from vagus_runtime.settings import format_value

_TYPE_NAMES: Final = {
    "str": "text",
    "int": "a whole number",
    "float": "a number",
    "bool": "true or false",
    "array": "a list",
    "object": "an object {…}",
    "null": "null",
}
_BOUND_NAMES: Final = {"<=": "at most", "<": "below", ">=": "at least", ">": "above"}
_TYPE_ERROR: Final = re.compile(r"Expected `([^`]+)`, got `")
_BOUND_ERROR: Final = re.compile(r"Expected `(?:int|float)` ([<>]=?) (\S+)")
_LENGTH_ERROR: Final = re.compile(r"Expected `(\w+)` of length ([<>]=) (\d+)")
_FIELD_ERROR: Final = re.compile(r"Object (contains unknown|missing required) field `([^`]*)`")
_LIST_ITEM: Final = re.compile(r"(\w+)\[(\d+)\]$")
_MISSING: Final = object()
# Error messages show a long duration both in seconds and in larger units, such as days. Durations above this limit
# (about 300 years) are shown only in seconds.
_MAX_FORMATTED_S: Final = 1e10


def wants_page(request: ApiRequest) -> bool:
    """Return whether a browser is asking for a web page."""
    return not request.url.path.startswith("/api/") and "text/html" in request.headers.get("accept", "")


async def store_body(request: ApiRequest) -> None:
    """Refuse a request that is not UTF-8. Otherwise store its body, so that `describe_errors` can quote from it."""
    has_body = "content-length" in request.headers or "transfer-encoding" in request.headers
    body = request.state.asked = await request.body() if has_body else b""
    # For a mistyped address, a browser gets the page that says what was not found.
    if request.method == "GET" and not body and wants_page(request):
        return
    if error := encoding_error(request.scope, body):
        raise HTTPException(status_code=400, detail=error)


def describe_errors(request: ApiRequest, errors: Sequence[Mapping[str, Any]]) -> str:
    """Describe validation errors in plain words. `errors` is the `extra` of Litestar's `ValidationException`."""
    return "; ".join(
        _describe_error(request, str(error.get("key", "data")), str(error.get("message", ""))) for error in errors
    )


def _describe_error(request: ApiRequest, key: str, message: str) -> str:
    body = _decode_body(request)
    field_types = _field_types(request)
    if key == "data" and message == "'data'":
        return f"the request has no body; expected an object with {_field_names(field_types)}"
    if field := _FIELD_ERROR.match(message):
        name = field[2]
        if field[1] == "missing required":
            return f"{name}: is missing"
        suggestions = difflib.get_close_matches(name, field_types, n=1)
        return f"{name}: unknown field; " + (
            f"did you mean {suggestions[0]}?" if suggestions else f"valid fields: {_field_names(field_types)}"
        )
    value = _MISSING if "password" in key else _sent_value(request, body, key)
    actual = "" if value is _MISSING else f", not {_format_value(key, value)}"
    location = "the request body" if key == "data" else f"{key}:"
    if type_match := _TYPE_ERROR.match(message):
        # Do not offer "null" as a choice, because a query string cannot express it.
        allowed = [
            _TYPE_NAMES.get(type_name, type_name) for type_name in type_match[1].split(" | ") if type_name != "null"
        ]
        return f"{location} must be {' or '.join(allowed)}{actual}"
    if bound := _BOUND_ERROR.match(message):
        actual = "" if value is _MISSING else f", not {_format_value(key, value).strip(chr(34))}"
        return f"{location} must be {_BOUND_NAMES[bound[1]]} {_format_value(key, float(bound[2]))}{actual}"
    if length := _LENGTH_ERROR.match(message):
        unit = "characters" if length[1] == "str" else "entries"
        if length[2] == ">=":
            return (
                f"{location} must not be empty"
                if length[3] == "1"
                else f"{location} must have at least {length[3]} {unit}"
            )
        actual_length = "" if value is _MISSING or not hasattr(value, "__len__") else f", not {len(value)}"
        return f"{location} must have at most {length[3]} {unit}{actual_length}"
    if message.startswith("Expected `str` matching regex"):
        rule = NAME_RULE if NAME_PATTERN[:12] in message else username_error("")
        return f"{location} {format_value(value)} is not a valid name: use {rule}"
    choices = _choices(field_types.get(key))
    if message.startswith("Invalid enum value") and choices:
        return f"{location} must be one of {', '.join(choices)}{actual}"
    return f"{location} {message[:1].lower()}{message[1:] or 'is wrong'}"


def _decode_body(request: ApiRequest) -> Any:
    try:
        return msgspec.json.decode(request.state.get("asked") or b"null")
    except (msgspec.DecodeError, RecursionError):
        return None


def _sent_value(request: ApiRequest, body: Any, key: str) -> Any:
    if key == "data":
        return body
    if item := _LIST_ITEM.match(key):
        entries = body.get(item[1]) if isinstance(body, dict) else None
        return entries[int(item[2])] if isinstance(entries, list) and int(item[2]) < len(entries) else _MISSING
    if isinstance(body, dict) and key in body:
        return body[key]
    for params in (request.query_params, request.path_params):
        if key in params:
            return params[key]
    return _MISSING


def _format_value(key: str, value: Any) -> str:
    """Format a value as the client wrote it. Long durations are also shown in larger units."""
    if isinstance(value, float) and value.is_integer() and abs(value) <= 2**53:
        value = int(value)
    if isinstance(value, dict):
        return "an object"
    if value is None:
        return "null"
    return format_value(value) + (f" ({seconds(value)})" if key.endswith("_s") and _is_long_duration(value) else "")


def _is_long_duration(value: Any) -> bool:
    return isinstance(value, int | float) and 120 <= value < _MAX_FORMATTED_S


def _field_types(request: ApiRequest) -> dict[str, Any]:
    """Return the type of each field of the request body, by name.

    If the route has no body, return the types of its parameters and of its dependencies' parameters instead.
    """
    handler: Any = request.route_handler
    parameters = dict(handler.parsed_fn_signature.parameters)
    for dependency in handler.resolve_dependencies().values():
        parameters |= dependency.parsed_fn_signature.parameters
    types = {name: field.raw for name, field in parameters.items() if name != "data"}
    if "data" in parameters:
        body_type = parameters["data"].annotation
        if isinstance(body_type, type) and issubclass(body_type, msgspec.Struct):
            types = {field.name: field.type for field in msgspec.structs.fields(body_type)}
    return types


def _choices(annotation: Any) -> list[str]:
    if get_origin(annotation) is Literal:
        return [str(choice) or '""' for choice in get_args(annotation)]
    # Look for a `Literal` inside `Annotated` or an optional type.
    return next((nested for part in get_args(annotation) if (nested := _choices(part))), [])


def _field_names(field_types: Mapping[str, Any]) -> str:
    return ", ".join(field_types)
