"""Loads a TOML file into msgspec structs, and reports every error with its file, key and allowed values.

`msgspec.convert` stops at the first error. To find all errors, this module builds the structs one table at a time, and
uses msgspec only for scalar values.

An error message identifies a list item by its position, counted from 1, and by its name if it has one. A message quotes
a value only if `redaction.py` considers the value safe to print.
"""

from __future__ import annotations

import ipaddress
import re
import tomllib
import types
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any, Final, Literal, TypeVar, Union, get_args, get_origin

import msgspec

from vagus_protocol.schemas import prepared
from vagus_runtime import redaction, text

Address = ipaddress.IPv4Address | ipaddress.IPv6Address
Network = ipaddress.IPv4Network | ipaddress.IPv6Network
S = TypeVar("S", bound=msgspec.Struct)
ErrorSink = Callable[[str, str], None]
"""Reports an error as (key, message). The key is relative to the checked table; "" is the table itself."""
Check = Callable[[Any, ErrorSink], None]

_INVALID: Final = object()
# Cached, because msgspec evaluates a struct's annotations on every call.
_fields: Final = cache(msgspec.structs.fields)
# The placeholder that error messages show instead of a value that may be a secret.
_WITHHELD: Final = "the given text"
# Matches a dotted key with very many parts (a.b.c.…). Such keys are rejected before parsing, because tomllib's time and
# memory grow quadratically with the number of parts. No real setting has more than five parts.
_DEEP_KEY: Final = r"""(?m)(?:^|[\[{,])(?:[ \t]*+(?:[\w-]++|"(?:[^"\\\n]|\\.)*+"|'[^'\n]*+')[ \t]*+\.){32}"""


class ConfigError(Exception):
    """Lists all errors found in the settings, one per line, as `FILE: KEY: description`."""

    def __init__(self, errors: Sequence[str]) -> None:
        super().__init__("\n".join(errors))
        self.errors = tuple(errors)

    @property
    def brief(self) -> str:
        """Return a one-line summary: the first error and the number of other errors."""
        more = len(self.errors) - 1
        return self.errors[0] + (f" (and {more} more)" if more else "")


class ErrorCollector:
    """Collects the errors found in one settings file."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._lines: list[str] = []
        self._hidden: list[tuple[str, str]] = []

    def protect(self, kind: type[msgspec.Struct], raw: Mapping[str, Any]) -> None:
        """Remember the credentials in `raw`, so that they are removed from any error message that contains them."""
        redaction.masked(kind, raw, self._hidden)

    def add(self, key: str, message: str) -> None:
        self._lines.append(f"{self._file}: {key}: {message}" if key else f"{self._file}: {message}")

    def sink_for(self, key: str) -> ErrorSink:
        return lambda inner, message: self.add(_join(key, inner), message)

    def raise_if_any(self) -> None:
        if self._lines:
            raise ConfigError([self._without_credentials(line) for line in self._lines])

    def _without_credentials(self, line: str) -> str:
        for key, value in self._hidden:
            if key in redaction.HARMLESS_TEXT:
                line = line.replace(value, redaction.without_credentials(value))
        return line


def read_toml(file: Path) -> dict[str, Any]:
    """Read and parse a TOML file. Raises ConfigError if it is unreadable or invalid, with line and column."""
    return parse_toml(file, read_text(file))


def parse_toml(file: Path, content: str) -> dict[str, Any]:
    """Parse `content` as TOML. `file` is used in error messages. Raises ConfigError."""
    too_deep = ConfigError([f"{file}: not valid TOML: its keys or values are nested too deeply; is it the right file?"])
    if re.search(_DEEP_KEY, content):
        raise too_deep
    try:
        return tomllib.loads(content)
    except RecursionError:
        raise too_deep from None
    except ValueError as error:  # TOMLDecodeError, or a number too long for int()
        # tomllib's messages never quote a value, but they do quote keys. Hide any key that may be a pasted secret.
        reason = re.sub(r"""(['"])(.*?)\1""", _quoted_key, str(error))
        raise ConfigError([f"{file}: not valid TOML: {reason}{_lookalike_hint(content, str(error))}"]) from None


def _quoted_key(quoted: re.Match[str]) -> str:
    return quoted[0] if len(quoted[2]) == 1 else f"{quoted[1]}{redaction.key_name(quoted[2])}{quoted[1]}"


def _lookalike_hint(content: str, error: str) -> str:
    """Return a hint if the failing line has a code fence or a lookalike character, such as a curly quote.

    Text copied from word processors, chats and web pages often contains these.
    """
    # Before Python 3.14, the error's position is available only in its message.
    position = re.search(r"\(at line (\d+), column", error)
    line = content.split("\n")[int(position[1]) - 1] if position else ""
    if line.startswith("```"):
        return "; this line is a Markdown code fence: remove it"
    for char in line:
        plain = text.LOOKALIKES.get(char, "")
        if plain or char in text.INVISIBLE or (char.isspace() and char not in " \t"):
            from unicodedata import name  # imported late, because only error messages need it

            char_name = name(char, f"character {ord(char):#x}").lower()
            return f"; the line contains the character “{char_name}”: " + (
                f"type {plain}" if plain else "type a normal space"
            )
    return ""


def build(kind: type[S], raw: Mapping[str, Any], errors: ErrorCollector, checks: Mapping[type, Check]) -> S | None:
    """Build a `kind` struct from `raw`, or return None if it cannot be built. Errors are added to `errors`.

    `checks` maps struct types to validators, which run on every table that could be read.
    """
    errors.protect(kind, raw)
    value = _StructBuilder(errors, checks).table(kind, raw, "")
    return None if value is _INVALID else value


def within(bounds: Mapping[str, tuple[float, float]]) -> Check:
    """Return a validator for a table. `bounds` maps each key to its lowest and highest value. NaN is never valid."""

    def check(table: Any, report_error: ErrorSink) -> None:
        for name, (low, high) in bounds.items():
            value = getattr(table, name)
            if not low <= value <= high:
                report_error(name, f"must be between {low:g} and {high:g}, not {format_value(value)}")

    return check


def element(key: str, index: int, name: str = "") -> str:
    """Return a label such as `peers[1]` for error messages. `index` counts from 0, but the label counts from 1."""
    return f"{key}[{index + 1}] {format_value(name)}" if name else f"{key}[{index + 1}]"


def read_text(file: Path, *, secret: bool = False) -> str:
    """Read a hand-written text file, detecting its encoding and line endings. Raises ConfigError."""
    try:
        return text.decode(read_secret(file) if secret else text.read(file)[0])
    except text.UnusableFile as error:
        raise ConfigError([f"{file}: {error}"]) from None


def read_line(file: Path, *, secret: bool = False) -> str:
    """Read a password, token or URL from the first non-blank line of `file`. Raises ConfigError."""
    try:
        return text.first_line(text.decode(read_secret(file) if secret else text.read(file)[0]))
    except text.UnusableFile as error:
        raise ConfigError([f"{redaction.file_name(file)}: {error}"]) from None


def read_secret(file: Path, max_bytes: int = text.MAX_BYTES) -> bytes:
    """Read a key file. Raises ConfigError if the file is unreadable or its permissions are too open."""
    try:
        data, mode = text.read(file, max_bytes)
    except text.UnusableFile as error:
        raise ConfigError([f"{redaction.file_name(file)}: {error}"]) from None
    require_private(file, mode)
    return data


def require_private(file: Path, mode: int) -> None:
    """Raise ConfigError if `mode` is too open for a file that holds a secret."""
    # Only the owner may write, and only the owner and group may read (as with root:vagus 0640).
    if mode & 0o027:
        raise ConfigError([f"{file}: mode {mode:04o} is too open for a secret: sudo chmod 0640 {file}"])


def format_value(value: object) -> str:
    """Format a value in TOML style for an error message, shortened to fit on one line."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, str):
        plain = msgspec.json.encode(redaction.without_credentials(value)[:60]).decode()
        # Show invisible characters as escape sequences.
        return "".join(char if char.isprintable() else _escaped(char) for char in plain)
    if isinstance(value, Mapping):
        return "a table"
    if isinstance(value, list | tuple):
        return "a list"
    if isinstance(value, int) and abs(value) >= 2**64:
        return "a number of more than 64 bits"
    return str(value)


def _format_if_harmless(kind: Any, name: str, value: object) -> str:
    """Show the value of the key `name`, or a placeholder if it may be a secret."""
    # Tables, lists and URLs are safe to pass to `format_value`. That function omits the contents of tables and lists,
    # and the credentials in URLs.
    if isinstance(value, Mapping | list) or redaction.is_harmless(kind, name, value):
        return format_value(value)
    if isinstance(value, str):
        return format_value(value) if "://" in value and not redaction.is_file_key(name) else _WITHHELD
    return "true or false" if isinstance(value, bool) else "a number" if isinstance(value, int | float) else "a date"


def _escaped(char: str) -> str:
    return f"\\u{ord(char):04x}" if ord(char) < 0x10000 else f"\\U{ord(char):08x}"


def _join(key: str, inner: str) -> str:
    return f"{key}.{inner}" if key and inner else key or inner


class _StructBuilder:
    def __init__(self, errors: ErrorCollector, checks: Mapping[type, Check]) -> None:
        self._errors = errors
        self._checks = checks

    def table(self, kind: type[msgspec.Struct], raw: object, key: str) -> Any:
        if not isinstance(raw, Mapping):
            return self._reject_type(kind, raw, key, f"a table [{key}]")
        fields = {field.name: field for field in _fields(kind)}
        valid = True
        for unknown in (name for name in raw if name not in fields):
            valid = False
            self._errors.add(_join(key, redaction.key_name(unknown)), _unknown_key(unknown, sorted(fields)))
        values: dict[str, Any] = {}
        complete = True
        for name, field in fields.items():
            if name in raw:
                value = self.value(field.type, raw[name], _join(key, name))
                valid = valid and value is not _INVALID
                if value is not _INVALID:
                    values[name] = value
                complete = complete and (value is not _INVALID or not field.required)
            elif field.required:
                valid = complete = False
                self._errors.add(_join(key, name), f"is missing: {_describe_allowed(field.type)}")
        if not complete:
            return _INVALID
        # Invalid values have already been reported. Their keys get the default values, so that the rest of the table
        # can still be checked.
        table = kind(**values)
        check = self._checks.get(kind)
        if check is not None:
            check(table, self._redacting_sink(values, key))
        return table if valid else _INVALID

    def _redacting_sink(self, values: Mapping[str, Any], key: str) -> ErrorSink:
        """Return the function through which a table's validator reports errors. The function hides quoted secrets."""

        def add(inner: str, message: str) -> None:
            if isinstance(value := values.get(inner), str) and inner not in redaction.HARMLESS_TEXT:
                message = message.replace(format_value(value), _format_if_harmless(str, inner, value))
            self._errors.add(_join(key, inner), message)

        return add

    def value(self, kind: Any, raw: object, key: str) -> Any:
        origin, arguments = get_origin(kind), get_args(kind)
        if kind == Address:
            return self._address(raw, key)
        if kind == Network:
            return self._network(raw, key)
        if origin in (Union, types.UnionType):
            return self.value(next(part for part in arguments if part is not types.NoneType), raw, key)
        if origin is tuple:
            return self._list(arguments[0], raw, key)
        if origin is dict:
            return self._mapping(arguments[1], raw, key)
        if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
            return self.table(kind, raw, key)
        try:
            return msgspec.convert(raw, prepared(kind))
        except msgspec.ValidationError:
            return self._reject_type(kind, raw, key, _describe_allowed(kind))

    def _list(self, kind: Any, raw: object, key: str) -> Any:
        is_tables = isinstance(kind, type) and issubclass(kind, msgspec.Struct)
        if not isinstance(raw, list):
            return self._reject_type(kind, raw, key, f"tables [[{key}]]" if is_tables else "a list [ … ]")
        values = []
        for index, item in enumerate(raw):
            name = item.get("name", "") if isinstance(item, Mapping) else ""
            values.append(self.value(kind, item, element(key, index, name if isinstance(name, str) else "")))
        return _INVALID if any(value is _INVALID for value in values) else tuple(values)

    def _mapping(self, kind: Any, raw: object, key: str) -> Any:
        if not isinstance(raw, Mapping):
            return self._reject_type(dict[str, Any], raw, key, "a table")
        values = {name: self.value(kind, item, f"{key}.{redaction.key_name(name)}") for name, item in raw.items()}
        return _INVALID if any(value is _INVALID for value in values.values()) else values

    def _address(self, raw: object, key: str) -> Any:
        try:
            return (
                ipaddress.ip_address(raw)
                if isinstance(raw, str)
                else self._reject(key, _address_error("an address", raw))
            )
        except ValueError:
            return self._reject(key, _address_error("an address", raw))

    def _network(self, raw: object, key: str) -> Any:
        if not isinstance(raw, str):
            return self._reject(key, _address_error("a network", raw))
        try:
            network = ipaddress.ip_network(raw, strict=False)
        except ValueError:
            return self._reject(key, _address_error("a network", raw))
        if ipaddress.ip_address(raw.partition("/")[0]) != network.network_address:
            return self._reject(key, f'{format_value(raw)} has host bits set: did you mean "{network}"?')
        return network

    def _reject_type(self, kind: Any, raw: object, key: str, expected: str) -> object:
        name = key.rpartition(".")[2].partition("[")[0]
        return self._reject(key, f"must be {expected}, not {_format_if_harmless(kind, name, raw)}")

    def _reject(self, key: str, message: str) -> object:
        self._errors.add(key, message)
        return _INVALID


def _address_error(expected: str, raw: object) -> str:
    examples = {
        "an address": 'an IP address such as "10.77.0.1" or "fd77::1"',
        "a network": 'a network such as "10.77.0.0/24" or "fd77::/64"',
    }
    return f"must be {examples[expected]}, not {_format_if_harmless(Address, '', raw)}"


def _describe_allowed(kind: Any) -> str:
    """Describe the values that a key of type `kind` accepts."""
    origin = get_origin(kind)
    if origin is Literal:
        return "one of " + ", ".join(format_value(choice) for choice in get_args(kind))
    if origin is tuple:
        item = get_args(kind)[0]
        tables = isinstance(item, type) and issubclass(item, msgspec.Struct)
        return "at least one table" if tables else "a list [ … ]"
    descriptions = {str: 'text "…"', int: "a whole number", float: "a number", bool: "true or false"}
    return descriptions.get(kind, "a table")


def _unknown_key(name: str, valid_keys: Sequence[str]) -> str:
    import difflib  # imported late to save memory, because only error messages need it

    nearest = difflib.get_close_matches(name, valid_keys, n=1)
    hint = f"did you mean {nearest[0]}? " if nearest else ""
    return f"unknown key: {hint}valid keys are {', '.join(valid_keys)}"
