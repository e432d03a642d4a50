"""Sends the broker's address over UDP to nodes that are not reporting.

When a controller is restored on a machine with a new address, the nodes still try the old broker. These datagrams are
their only way to learn the new address.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from vagus_controller.config import JoinConfig
from vagus_protocol.messages import BrokerAddress, Redirect
from vagus_protocol.signing import seal_redirect

# The agents' default `probe.port`.
_PORT: Final = 5180
_INTERVAL_S: Final = 5.0


def advertised_broker(join: JoinConfig, connected_broker: str) -> BrokerAddress:
    """Return the address at which nodes can reach the controller's current broker.

    `connected_broker` is the current broker as HOST:PORT. For a standby controller, this is often another controller's
    broker. The standby must not send nodes to its own broker instead, because the leader may not be connected there.
    """
    host = next(
        (candidate for candidate in join.brokers if connected_broker == f"{candidate}:{join.broker_port}"), join.address
    )
    return BrokerAddress(host=host, port=join.broker_port)


async def run(
    fleet: str,
    key: Callable[[str], bytes],
    join: JoinConfig,
    session: Callable[[], str],
    absent: Callable[[], Mapping[str, Sequence[str]]],
) -> None:
    """Periodically send the broker's address to every node that is not reporting.

    `session()` returns the current broker as HOST:PORT, or "" while disconnected. `absent()` returns the nodes that are
    not reporting, with their service addresses. `key(node)` returns a node's key.
    """
    while True:
        await asyncio.sleep(_INTERVAL_S)
        if not session():
            continue
        broker = advertised_broker(join, session())
        for node, addresses in absent().items():
            datagram = seal_redirect(Redirect(v=1, fleet=fleet, node=node, broker=broker), key(node))
            for address in addresses:
                family = socket.AF_INET6 if ":" in address else socket.AF_INET
                # Sending fails if there is no route yet or no IPv6. The next round tries again.
                with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sock:
                    sock.sendto(datagram, (address, _PORT))
