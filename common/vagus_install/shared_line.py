"""The extra steps of a shared join line, which many machines use: describing the machine, and awaiting its login."""

from __future__ import annotations

import hashlib
import socket
import ssl
import time
import tomllib
from contextlib import suppress
from typing import Final

from vagus_install.machine import NodeSpec
from vagus_install.system import LocalSystem

# The files that hold the serial number of a Raspberry Pi, and that of a PC or virtual machine.
_SERIAL_FILES: Final = ("/sys/firmware/devicetree/base/serial-number", "/sys/class/dmi/id/product_uuid")
# Seconds to wait for the broker to accept a new node. If systemd misses the join, the controller repeats it after 30 s.
_LOGIN_TIMEOUT_S: Final = 45.0
# MQTT 3.1.1's answers to a wrong password and to an unknown user.
_LOGIN_REFUSALS: Final = (b"\x20\x02\x00\x04", b"\x20\x02\x00\x05")


def host_name(system: LocalSystem) -> str:
    """Return the machine's name in Tailscale, which is unique there, or else its host name."""
    status = system.json("tailscale", "status", "--json", "--peers=false")
    own = (status.get("Self") if isinstance(status, dict) else None) or {}
    return str(own.get("DNSName") or own.get("HostName") or socket.gethostname()).partition(".")[0][:255]


def hardware(system: LocalSystem) -> str:
    """Return a hash of the hardware's serial number, or "" if it has none.

    The machine ID is no substitute: copies of an image may share it, and a power cut in the first boot changes it.
    """
    for name in _SERIAL_FILES:
        with suppress(OSError):
            return hashlib.sha256(system.path(name).read_bytes()).hexdigest()
    return ""


def wait_for_broker_user(node: NodeSpec) -> None:
    """Wait while the broker refuses the node's login. Any other problem is left for the agent to report.

    The node's password is only seconds old, so the broker may lack it. The agent would report a wrong password.
    """
    deadline = time.monotonic() + _LOGIN_TIMEOUT_S
    with suppress(OSError):
        while is_login_refused(node) and time.monotonic() < deadline:
            time.sleep(2)


def is_login_refused(node: NodeSpec) -> bool:
    """Log in to the node's first broker, and disconnect. Raises OSError."""
    config = tomllib.loads(node.settings)
    broker = config["mqtt"]["brokers"][0]
    context = ssl.create_default_context(cadata=node.authority)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    fields = (f"vagus-join-{config['node']}", config["node"], node.password.strip())
    # The flags ask for a clean session with a user and a password.
    body = b"\0\4MQTT\4\xc2\0\x3c" + b"".join(len(field).to_bytes(2) + field.encode() for field in fields)
    length = bytes([len(body)] if len(body) < 128 else [len(body) % 128 + 128, len(body) // 128])
    with (
        socket.create_connection((broker["host"], broker["port"]), timeout=10) as plain,
        context.wrap_socket(plain, server_hostname=broker["host"]) as connection,
    ):
        connection.sendall(b"\x10" + length + body)
        if connection.recv(4) in _LOGIN_REFUSALS:
            return True
        connection.sendall(b"\xe0\0")
        return False
