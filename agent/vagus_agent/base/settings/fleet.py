"""Combines the fleet-wide settings from the controller with the node's own settings file."""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import asdict, replace

from vagus_agent.config import BrokerConfig, Config, MqttConfig, ReportConfig
from vagus_protocol.messages import BrokerAddress, ReportSettings, Roster


class BrokerOverTailscale(BrokerConfig, frozen=True, kw_only=True):
    """A broker at the service address of its node. Its certificate covers `listed_host` instead of that address."""

    listed_host: str

    @property
    def certified_host(self) -> str:
        return self.listed_host


def merge_report(own: ReportConfig, explicit_keys: Collection[str], fleet: ReportSettings | None) -> ReportConfig:
    """Return the report settings in effect: the fleet's settings, combined with the node's `own` settings.

    `explicit_keys` lists the keys that are written in the `[report]` table of the node's file. For these keys the
    file's value wins, even if the value equals the default.
    """
    fleet_values = asdict(fleet) if fleet is not None else {}
    return replace(
        own, **{key: value for key, value in fleet_values.items() if value is not None and key not in explicit_keys}
    )


def merge_brokers(own: MqttConfig, roster: Roster | None, *redirects: BrokerAddress) -> tuple[BrokerConfig, ...]:
    """Return the brokers that only the settings file lists, followed by the brokers that the controller lists.

    The controller's brokers keep their order, so that all nodes choose the same broker. The controller's list is used
    only if `ca_file` is set. The node's password therefore goes only to brokers with a certificate from the CA in that
    file.
    """
    if not own.ca_file:
        return own.brokers
    named = [*(roster.brokers if roster is not None else ()), *redirects]
    former = roster.former_brokers if roster is not None else ()
    configured = {(broker.host, broker.port): broker for broker in own.brokers}
    fleet = dict.fromkeys((broker.host, broker.port) for broker in named)
    first = (broker for host_port, broker in configured.items() if host_port not in fleet and broker.host not in former)
    rest = (configured.get((host, port)) or BrokerConfig(host=host, port=port, tls=True) for host, port in fleet)
    return (*first, *rest) or own.brokers


def with_tailscale(brokers: tuple[BrokerConfig, ...], config: Config) -> tuple[BrokerConfig, ...]:
    """Return `brokers`, plus an entry over Tailscale for each peer's broker that has no such entry yet.

    If the broker's machine gets a new public address, Tailscale is the only network that follows by itself.
    """
    if config.tailscale is None:
        return brokers
    path, versions = config.tailscale.path, {address.version for address in config.addresses}
    added: list[BrokerConfig] = []
    for peer in config.peers:
        listed = [broker for broker in brokers if broker.peer == peer.name]
        host = next((str(address) for address in peer.addresses if address.version in versions), "")
        if listed and host and not any(broker.path == path or broker.host == host for broker in listed):
            settings = asdict(listed[0])
            settings.update(host=host, path=path, listed_host=listed[0].host)
            added.append(BrokerOverTailscale(**settings))
    return (*brokers, *added)
