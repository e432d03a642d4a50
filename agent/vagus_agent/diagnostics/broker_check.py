"""Logs in to each broker as the agent does, so that the doctor can report which step fails."""

from __future__ import annotations

import asyncio
import re
import secrets
import socket
import ssl
from dataclasses import dataclass
from functools import partial
from typing import Final

from vagus_agent.config import BrokerConfig, Config
from vagus_agent.diagnostics.finding import STOPS_PROGRAMS
from vagus_agent.uplink import client
from vagus_runtime import threads, tls
from vagus_runtime.mqtt import BrokerUnreachable

# Timeouts in seconds for each login step and for the whole check. All brokers are checked in parallel.
_STEP_TIMEOUT_S: Final = 4.0
_TOTAL_TIMEOUT_S: Final = 15.0
# OpenSSL's X509_V_ERR_HOSTNAME_MISMATCH and X509_V_ERR_IP_ADDRESS_MISMATCH
_NAME_MISMATCH_CODES: Final = (62, 64)


@dataclass(frozen=True, slots=True)
class LoginFailure:
    """A failed broker login. `permanent` is True for a configuration error and False for an outage."""

    code: str
    cause: str
    remedy: str
    permanent: bool = True
    # The codes of this machine's own faults that can cause the failure.
    explained_by: tuple[str, ...] = ()


async def check(config: Config) -> dict[BrokerConfig, LoginFailure | None]:
    results = await asyncio.gather(*(_check_broker(config, broker) for broker in config.mqtt.brokers))
    return dict(zip(config.mqtt.brokers, results, strict=True))


async def _check_broker(config: Config, broker: BrokerConfig) -> LoginFailure | None:
    # Use a separate client id. With the agent's id, the broker would end the running agent's session.
    client_id = f"vagus-doctor-{secrets.token_hex(4)}"
    try:
        async with asyncio.timeout(_TOTAL_TIMEOUT_S):
            await threads.run("broker", partial(client.try_login, config.mqtt, broker, client_id, _STEP_TIMEOUT_S))
    except TimeoutError as error:
        return _connection_failure(broker, error)
    except BrokerUnreachable as error:
        if isinstance(error.__cause__, OSError):
            return _connection_failure(broker, error.__cause__)
        if error.refused:
            remedy = "correct [mqtt] and its files, or this node's account on the broker"
            return LoginFailure("broker-credentials", str(error), remedy)
        remedy = "compare port, tls, protocol and cert_file in [mqtt] with the broker's listener, and read its log"
        return LoginFailure("broker-mqtt", str(error), remedy)
    return None


def _connection_failure(broker: BrokerConfig, error: OSError) -> LoginFailure:
    label = f"broker {broker.host}:{broker.port}"
    causes: tuple[str, ...]
    match error:
        case socket.gaierror():
            remedy = "check the name and this node's DNS, or list the broker's address in mqtt.brokers"
            text, causes = f"cannot resolve {label}: {error.strerror}", ("full-conntrack-table", "dns-failure")
            return LoginFailure("broker-dns", text, remedy, permanent=False, explained_by=causes)
        case ssl.SSLCertVerificationError():
            remedy = tls.clock_hint(error) or "set mqtt.ca_file to the CA that signed the broker's certificate"
            if error.verify_code in _NAME_MISMATCH_CODES:
                remedy = f"issue the broker a certificate for {broker.host}, or use a name that its certificate covers"
            text = f"the certificate of {label} is rejected: {tls.reason(error)}"
            causes = ("wrong-clock",) if tls.clock_hint(error) else ()
            return LoginFailure("broker-certificate", text, remedy, explained_by=causes)
        case ssl.SSLError() | ConnectionResetError() if broker.tls:
            reason = tls.reason(error) if isinstance(error, ssl.SSLError) else error.strerror
            remedy = "check that this port uses TLS, and whether it requires mqtt.cert_file"
            return LoginFailure("broker-tls", f"the TLS handshake with {label} failed: {reason}", remedy)
        case _:
            text = f"cannot connect to {label}: {error.strerror or 'timed out'}"
            remedy = f"check that the broker is running, and that its firewall allows TCP port {broker.port}"
            causes = _own_causes(broker, error)
            return LoginFailure("broker-unreachable", text, remedy, permanent=False, explained_by=causes)


def _own_causes(broker: BrokerConfig, error: OSError) -> tuple[str, ...]:
    """Return the faults of this machine that can keep it from connecting. A refusal shows that packets arrive."""
    causes: list[str] = []
    if isinstance(error, TimeoutError | PermissionError):
        causes += ["full-conntrack-table", "io-stall", "stolen-cpu"]
        if re.search("[a-z]", broker.host) and ":" not in broker.host and broker.host != "localhost":
            # The time may have run out during the lookup of the broker's name.
            causes.append("dns-failure")
    if broker.host in ("localhost", "127.0.0.1", "::1"):
        causes += STOPS_PROGRAMS
    return tuple(causes)
