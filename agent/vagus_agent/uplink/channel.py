"""Describes an MQTT session, so that the decisions need not import the MQTT library."""

from __future__ import annotations

from typing import Protocol

from vagus_agent.config import BrokerConfig


class BrokerSession(Protocol):
    """An established MQTT session, as `client.py` provides it."""

    @property
    def broker(self) -> BrokerConfig: ...

    @property
    def name(self) -> str: ...
