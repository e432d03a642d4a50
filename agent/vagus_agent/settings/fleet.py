"""Combines the fleet-wide settings from the controller with the node's own settings file."""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import asdict, replace

from vagus_agent.config import Broker, Mqtt, Report
from vagus_protocol.messages import BrokerAddress, ReportSettings, Roster


def report(own: Report, written: Collection[str], fleet: ReportSettings | None) -> Report:
    """Return the report settings in effect.

    `written` lists the keys in the file's `[report]` table. They override the fleet's values, even if they only repeat
    a default.
    """
    given = asdict(fleet) if fleet is not None else {}
    return replace(own, **{key: value for key, value in given.items() if value is not None and key not in written})


def brokers(own: Mqtt, roster: Roster | None, *redirects: BrokerAddress) -> tuple[Broker, ...]:
    """Return the file's brokers followed by the fleet's, in the fleet's order so that all nodes choose the same one.

    The fleet's brokers are used only if `ca_file` is set, so that the password goes only to brokers with a certificate
    from the node's own CA.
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
