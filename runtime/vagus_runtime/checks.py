"""Validates settings that agent and controller share: names, hosts, ports, absolute paths and `[mqtt]`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from ipaddress import ip_address
from pathlib import Path
from typing import Final, Protocol, TypeVar

from vagus_protocol.topics import NAME_RULE, is_name
from vagus_runtime import redaction
from vagus_runtime.settings import ConfigError, Say, element, read_line, show, within
from vagus_runtime.text import MAX_BUNDLE_BYTES, Unusable, read, trimmed

T = TypeVar("T")

PORT: Final = (1, 65535)
MQTT_FILES: Final = ("password_file", "ca_file", "cert_file", "key_file")


class Broker(Protocol):
    @property
    def host(self) -> str: ...
    @property
    def port(self) -> int: ...
    @property
    def tls(self) -> bool: ...


class Files(Protocol):
    @property
    def password_file(self) -> str: ...
    @property
    def ca_file(self) -> str: ...
    @property
    def cert_file(self) -> str: ...
    @property
    def key_file(self) -> str: ...


class Mqtt(Files, Protocol):
    @property
    def brokers(self) -> Sequence[Broker]: ...
    @property
    def username(self) -> str: ...


def check_name(name: str, key: str, say: Say) -> None:
    if not is_name(name):
        say(key, f"{show(name)} is not a valid name: use {NAME_RULE}")


def check_absolute(path: str, key: str, say: Say) -> None:
    """Check that a path in the settings is absolute, since users cannot predict a service's working directory."""
    if not path or is_absolute(path):
        return
    if redaction.is_file_key(key) and not redaction.is_path(path):
        remedy = "If it is one, save it in a file with mode 0600, and set this key to the path of that file"
        say(key, f"must be an absolute path. The value is not shown, because it may be a secret. {remedy}")
    else:
        say(key, f"must be an absolute path, not {show(path)}")


def is_absolute(path: str) -> bool:
    """Return whether `check_absolute` accepts `path`.

    Never open a path that fails this check: the error message would quote it, and it may be a secret.
    """
    return path.startswith("/") and "://" not in path


def check_readable(path: str, key: str, say: Say) -> None:
    if not is_absolute(path):
        return
    try:
        read(path, MAX_BUNDLE_BYTES)
    except Unusable as error:
        # Quote a path that has surrounding whitespace, so that the user can see the whitespace.
        padded = trimmed(path) != path and redaction.is_path(trimmed(path))
        say(key, f"{show(path) if padded else redaction.file_name(path)}: {error}")


def check_contents(table: Files, say: Say) -> None:
    """Check that the password and TLS files named in a settings table have valid contents.

    Only `check-config` calls this. A daemon keeps running with invalid files.
    """
    from vagus_runtime import tls

    if table.password_file:
        try:
            if not read_line(Path(table.password_file)):
                say("password_file", f"{table.password_file} is empty: put the password on the first line")
        except ConfigError as error:
            say("password_file", str(error))
    try:
        tls.context(table.ca_file, table.cert_file, table.key_file)
    except Unusable as error:
        say("", str(error))


def check_host(host: str, key: str, say: Say) -> None:
    if not _is_host(host):
        say(key, f"{show(host)} must be an address or a host name, without scheme, user, port or brackets")


def check_host_port(text: str, key: str, say: Say) -> None:
    host, colon, port = text.rpartition(":")
    bracketed = host.startswith("[") and host.endswith("]")
    sound = colon and (":" in host) == bracketed and _is_host(host[1:-1] if bracketed else host)
    if not (sound and port.isascii() and port.isdigit() and len(port) <= 5 and PORT[0] <= int(port) <= PORT[1]):
        say(key, f'{show(text)} must be "host:port" without a scheme; put an IPv6 address in brackets')


def _is_host(text: str) -> bool:
    """Return whether `text` is an IP address or a plausible host name.

    A host name cannot end in a numeric label (RFC 3696), so such text must be a valid IPv4 address.
    """
    try:
        ip_address(text)
    except ValueError:
        forbidden = any(c in "/@:[]%" or c.isspace() for c in text)
        return 0 < len(text) < 254 and text.isprintable() and not forbidden and not text.rpartition(".")[2].isdecimal()
    return True


def check_reported(mounts: Sequence[str], processes: Sequence[str], say: Say) -> None:
    for index, mount in enumerate(mounts):
        check_absolute(mount or "?", element("mounts", index), say)
    for index, name in enumerate(processes):
        if not name or "/" in name:
            say(element("processes", index), f"{show(name)} must be a process name, such as etcd, without its path")


def check_broker(broker: Broker, say: Say) -> None:
    check_host(broker.host, "host", say)
    within({"port": PORT})(broker, say)


def check_mqtt(mqtt: Mqtt, say: Say) -> None:
    if not mqtt.brokers:
        say("brokers", "needs at least one [[mqtt.brokers]] table")
    for host, port in twice((broker.host, broker.port) for broker in mqtt.brokers):
        say("brokers", f"{host} port {port} is listed twice")
    if not mqtt.username.isprintable():
        say("username", f"must contain only printable characters, not {show(mqtt.username)}")
    if mqtt.password_file and not mqtt.username:
        say("username", "is required when password_file is set")
    check_certificate_pair(mqtt.cert_file, mqtt.key_file, say)
    if (mqtt.ca_file or mqtt.cert_file) and not any(broker.tls for broker in mqtt.brokers):
        say("brokers", "certificates are set, but no broker has tls = true: the password would be sent unencrypted")
    for key in MQTT_FILES:
        check_absolute(getattr(mqtt, key), key, say)


def check_certificate_pair(cert_file: str, key_file: str, say: Say) -> None:
    if bool(cert_file) != bool(key_file):
        say("key_file" if cert_file else "cert_file", "is missing: set both cert_file and key_file")


def twice(items: Iterable[T]) -> Iterator[T]:
    """Yield the items that occur more than once."""
    return (item for item, count in Counter(items).items() if count > 1)
