"""The interface of the MQTT client, so that no other module of this package has to import the MQTT library."""

from __future__ import annotations

from typing import Protocol

from vagus_agent.config import BrokerConfig
from vagus_protocol import topics


class BrokerSession(Protocol):
    """An established MQTT session, as `client.py` provides it."""

    @property
    def broker(self) -> BrokerConfig: ...

    @property
    def name(self) -> str: ...


class UplinkChannel(Protocol):
    """The methods of `Uplink` that the reporters use. None of them blocks."""

    @property
    def dropped_events(self) -> int: ...

    def publish_report(self, payload: bytes, *, compress: bool = False, calm: bool = False) -> None: ...

    def publish_retained(self, leaf: topics.NodeLeaf, payload: bytes) -> None: ...

    def return_soon(self) -> None: ...
