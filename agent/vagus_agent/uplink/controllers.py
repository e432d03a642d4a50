"""Tracks the agent's MQTT session, and what the leading controllers announce."""

from __future__ import annotations

from vagus_agent.uplink.channel import BrokerSession
from vagus_protocol.messages import ControllerPresence


class ControllerTracker:
    """Remembers what the controllers announce about themselves. `session` is None while no broker is connected."""

    def __init__(self) -> None:
        self.session: BrokerSession | None = None
        # Counts new sessions and the controllers' announcements. After each, a controller may lack this node's report.
        self.changes = 0
        self.sessions = 0
        # The leading controllers seen in this MQTT session, by name.
        self._leaders: dict[str, ControllerPresence] = {}

    def on_session(self, session: BrokerSession | None) -> None:
        self.session = session
        self.changes += 1
        self.sessions += 1
        self._leaders.clear()

    def on_presence(self, name: str, presence: ControllerPresence | None, *, retained: bool) -> None:
        """Record whether a controller is online and leading.

        A `retained` message was stored by the broker and may be stale. It does not prove that the controller still
        leads.
        """
        # The leader repeats its presence whenever any agent connects. That is no reason for the whole fleet to report.
        self.changes += presence != self._leaders.get(name)
        leader = presence if presence is not None and presence.leader and presence.online else None
        if leader is not None and not retained:
            self._leaders[name] = leader
        else:
            self._leaders.pop(name, None)

    @property
    def broker_name(self) -> str:
        """Return the current broker's host and port, or "" without a session."""
        return self.session.name if self.session is not None else ""

    def has_leader(self) -> bool:
        return bool(self._leaders)

    @property
    def leader(self) -> ControllerPresence | None:
        return max(self._leaders.values(), key=lambda leader: leader.epoch, default=None)

    def calm_load(self) -> float | None:
        """Return the load per core up to which reports may be held back, or None if there is no leader."""
        return min((leader.calm_load or 0.0 for leader in self._leaders.values()), default=0.0) or None
