"""Logs in to each broker as the agent does, so that the doctor can report which step fails."""

from __future__ import annotations

import asyncio
import secrets
import socket
import ssl
from dataclasses import dataclass
from functools import partial
from typing import Final

from vagus_agent.config import BrokerConfig, Config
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
    match error:
        case socket.gaierror():
            remedy = "check the name and this node's DNS, or list the broker's address in mqtt.brokers"
            return LoginFailure("broker-dns", f"cannot resolve {label}: {error.strerror}", remedy, permanent=False)
        case ssl.SSLCertVerificationError():
            remedy = tls.clock_hint(error) or "set mqtt.ca_file to the CA that signed the broker's certificate"
            if error.verify_code in _NAME_MISMATCH_CODES:
                remedy = f"issue the broker a certificate for {broker.host}, or use a name that its certificate covers"
            return LoginFailure(
                "broker-certificate", f"the certificate of {label} is rejected: {tls.reason(error)}", remedy
            )
        case ssl.SSLError() | ConnectionResetError() if broker.tls:
            reason = tls.reason(error) if isinstance(error, ssl.SSLError) else error.strerror
            remedy = "check that this port uses TLS, and whether it requires mqtt.cert_file"
            return LoginFailure("broker-tls", f"the TLS handshake with {label} failed: {reason}", remedy)
        case _:
            reason = error.strerror or "timed out"
            remedy = f"check that the broker is running, and that its firewall allows TCP port {broker.port}"
            return LoginFailure("broker-unreachable", f"cannot connect to {label}: {reason}", remedy, permanent=False)
