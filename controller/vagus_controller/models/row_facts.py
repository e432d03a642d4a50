"""The facts that are stored beside the text of an event or a ledger entry, so that no code has to read the text."""

from __future__ import annotations

from msgspec import Struct

from vagus_protocol.messages import EventDetails


class EventFacts(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The codes and values in an event's text. All fields are empty if the text has none.

    If the controller has detected a change, `state` is the code of the new state, and `reason` explains it. If an agent
    has reported a change of Tailscale or etcd, `details` holds the new state, which was `age_s` seconds old on arrival.
    """

    state: str = ""
    reason: str = ""
    details: EventDetails | None = None
    age_s: float = 0.0


class SettingsFacts(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The keys and values in the description of a change of the settings. All fields are empty if it has none.

    `table` is "thresholds", "channel" or "health". `change` is "set", "changed", "removed", "ignored" or "required".
    `place` is the node, site or fleet, such as "node tokyo". `name` is the channel, or the subject of a rule. `fields`
    lists a channel's changed fields. `limits` holds the new thresholds, with None for a removed one.
    """

    table: str = ""
    change: str = ""
    place: str = ""
    name: str = ""
    fields: tuple[str, ...] = ()
    limits: dict[str, float | None] = {}
