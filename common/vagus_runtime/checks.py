"""Validates settings that agent and controller share: names, hosts, ports, absolute paths and `[mqtt]`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from ipaddress import ip_address
from pathlib import Path
from typing import Final, Protocol, TypeVar

from vagus_protocol.topics import NAME_RULE, is_name
from vagus_runtime import redaction
from vagus_runtime.config import BrokerSettings, MqttSettings
from vagus_runtime.settings import ConfigError, ErrorSink, element, format_value, read_line, within
from vagus_runtime.text import MAX_BUNDLE_BYTES, UnusableFile, read, trimmed

T = TypeVar("T")

PORT_RANGE: Final = (1, 65535)
MQTT_FILES: Final = ("password_file", "ca_file", "cert_file", "key_file")


class CredentialFiles(Protocol):
    @property
    def password_file(self) -> str: ...
    @property
    def ca_file(self) -> str: ...
    @property
    def cert_file(self) -> str: ...
    @property
    def key_file(self) -> str: ...


def check_name(name: str, key: str, report_error: ErrorSink) -> None:
    if not is_name(name):
        report_error(key, f"{format_value(name)} is not a valid name: use {NAME_RULE}")


def check_absolute(path: str, key: str, report_error: ErrorSink) -> None:
    """Check that a path in the settings is absolute, since users cannot predict a service's working directory."""
    if not path or is_absolute(path):
        return
    if redaction.is_file_key(key) and not redaction.is_path(path):
        remedy = "If it is one, save it in a file with mode 0600, and set this key to the path of that file"
        report_error(key, f"must be an absolute path. The value is not shown, because it may be a secret. {remedy}")
    else:
        report_error(key, f"must be an absolute path, not {format_value(path)}")


def is_absolute(path: str) -> bool:
    """Return whether `check_absolute` accepts `path`.

    Never open a path that fails this check. The value may be a secret that a user pasted in place of a file name. The
    error message from opening the file would then reveal the secret.
    """
    return path.startswith("/") and "://" not in path


def check_readable(path: str, key: str, report_error: ErrorSink) -> None:
    if not is_absolute(path):
        return
    try:
        read(path, MAX_BUNDLE_BYTES)
    except UnusableFile as error:
        # Quote a path that has surrounding whitespace, so that the user can see the whitespace.
        padded = trimmed(path) != path and redaction.is_path(trimmed(path))
        report_error(key, f"{format_value(path) if padded else redaction.file_name(path)}: {error}")


def check_contents(table: CredentialFiles, report_error: ErrorSink) -> None:
    """Check that the password and TLS files named in a settings table have valid contents.

    Only the `check-config` command calls this. Invalid contents do not stop the agent or the controller.
    """
    from vagus_runtime import tls

    if table.password_file:
        try:
            if not read_line(Path(table.password_file)):
                report_error("password_file", f"{table.password_file} is empty: put the password on the first line")
        except ConfigError as error:
            report_error("password_file", str(error))
    try:
        tls.context(table.ca_file, table.cert_file, table.key_file)
    except UnusableFile as error:
        report_error("", str(error))


def check_host(host: str, key: str, report_error: ErrorSink) -> None:
    if not _is_host(host):
        report_error(
            key, f"{format_value(host)} must be an address or a host name, without scheme, user, port or brackets"
        )


def check_host_port(text: str, key: str, report_error: ErrorSink) -> None:
    host, colon, port = text.rpartition(":")
    bracketed = host.startswith("[") and host.endswith("]")
    valid = colon and (":" in host) == bracketed and _is_host(host[1:-1] if bracketed else host)
    if not (
        valid and port.isascii() and port.isdigit() and len(port) <= 5 and PORT_RANGE[0] <= int(port) <= PORT_RANGE[1]
    ):
        report_error(key, f'{format_value(text)} must be "host:port" without a scheme; put an IPv6 address in brackets')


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


def check_reported(mounts: Sequence[str], processes: Sequence[str], report_error: ErrorSink) -> None:
    for index, mount in enumerate(mounts):
        check_absolute(mount or "?", element("mounts", index), report_error)
    for index, name in enumerate(processes):
        if not name or "/" in name:
            report_error(
                element("processes", index),
                f"{format_value(name)} must be a process name, such as etcd, without its path",
            )


def check_broker(broker: BrokerSettings, report_error: ErrorSink) -> None:
    check_host(broker.host, "host", report_error)
    within({"port": PORT_RANGE})(broker, report_error)


def check_mqtt(mqtt: MqttSettings, report_error: ErrorSink) -> None:
    if not mqtt.brokers:
        report_error("brokers", "needs at least one [[mqtt.brokers]] table")
    for host, port in duplicates((broker.host, broker.port) for broker in mqtt.brokers):
        report_error("brokers", f"{host} port {port} is listed twice")
    if not mqtt.username.isprintable():
        report_error("username", f"must contain only printable characters, not {format_value(mqtt.username)}")
    if mqtt.password_file and not mqtt.username:
        report_error("username", "is required when password_file is set")
    check_certificate_pair(mqtt.cert_file, mqtt.key_file, report_error)
    if (mqtt.ca_file or mqtt.cert_file) and not any(broker.tls for broker in mqtt.brokers):
        report_error(
            "brokers", "certificates are set, but no broker has tls = true: the password would be sent unencrypted"
        )
    for key in MQTT_FILES:
        check_absolute(getattr(mqtt, key), key, report_error)


def check_certificate_pair(cert_file: str, key_file: str, report_error: ErrorSink) -> None:
    if bool(cert_file) != bool(key_file):
        report_error("key_file" if cert_file else "cert_file", "is missing: set both cert_file and key_file")


def duplicates(items: Iterable[T]) -> Iterator[T]:
    """Yield the items that occur more than once."""
    return (item for item, count in Counter(items).items() if count > 1)
