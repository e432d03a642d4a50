"""Settings that the controller gives all nodes, combined with the node's own file."""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import asdict, replace

from vagus_agent.config import Broker, Mqtt, Report
from vagus_protocol.messages import BrokerAddress, ReportSettings, Roster


def report(own: Report, written: Collection[str], fleet: ReportSettings | None) -> Report:
    """`written`: the keys that the file's [report] has. These win, even where they repeat a default."""
    given = asdict(fleet) if fleet is not None else {}
    return replace(own, **{key: value for key, value in given.items() if value is not None and key not in written})


def brokers(own: Mqtt, roster: Roster | None, *redirects: BrokerAddress) -> tuple[Broker, ...]:
    """The file's brokers, then the fleet's in the fleet's order, so that all nodes meet at the same one.

    Only with `ca_file`: the password goes to no broker that lacks a certificate of the node's own authority.
    """
    if not own.ca_file:
        return own.brokers
    named = [*(roster.brokers if roster is not None else ()), *redirects]
    former = roster.former_brokers if roster is not None else ()
    known = {(each.host, each.port): each for each in own.brokers}
    fleet = dict.fromkeys((each.host, each.port) for each in named)
    first = (each for place, each in known.items() if place not in fleet and each.host not in former)
    rest = (known.get((host, port)) or Broker(host=host, port=port, tls=True) for host, port in fleet)
    return (*first, *rest) or own.brokers
