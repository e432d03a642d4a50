"""The parts of the configuration schema that agent and controller share."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct


class Section(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Base class for the tables of a TOML file. Unknown keys are errors."""


class BrokerSettings(Section, frozen=True, kw_only=True):
    """The keys of an `[[mqtt.brokers]]` entry that both the agent and the controller accept."""

    host: str
    port: int = 1883
    tls: bool = False

    @property
    def certified_host(self) -> str:
        """Return the name or address that the broker's certificate must cover."""
        return self.host


class MqttSettings(Section, frozen=True, kw_only=True):
    """The keys of `[mqtt]` that both the agent and the controller accept."""

    brokers: tuple[BrokerSettings, ...]
    username: str = ""
    password_file: str = ""
    ca_file: str = ""
    cert_file: str = ""
    key_file: str = ""
    protocol: Literal["5", "3.1.1"] = "5"
