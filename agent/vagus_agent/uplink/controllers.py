"""Tracks the agent's MQTT session, and the features that the leading controllers support."""

from __future__ import annotations

from vagus_agent.uplink.channel import BrokerSession
from vagus_protocol.messages import ControllerPresence


class ControllerTracker:
    """Remembers what the controllers announce about themselves. `session` is None while no broker is connected."""

    def __init__(self) -> None:
        self.session: BrokerSession | None = None
        # Counts new sessions and the controllers' announcements. After each, a controller may lack this node's report.
        self.changes = 0
        # The leading controllers seen in this MQTT session, by name.
        self._leaders: dict[str, ControllerPresence] = {}
        # The leading controllers that do not support variable probe intervals (release 0.1).
        self._unpaced: set[str] = set()
        # The online controllers, including standbys, that cannot decompress a report that uses the preset dictionary.
        self._without_dictionary: set[str] = set()

    def on_session(self, session: BrokerSession | None) -> None:
        self.session = session
        self.changes += 1
        self._leaders.clear()
        self._without_dictionary.clear()

    def on_presence(self, name: str, presence: ControllerPresence | None, *, retained: bool) -> None:
        """Record whether a controller is online and leading, and which features it supports.

        A `retained` message was stored by the broker and may be stale. It does not prove that the controller still
        leads.
        """
        # The leader repeats its presence whenever any agent connects. That is no reason for the whole fleet to report.
        self.changes += presence != self._leaders.get(name)
        if presence is not None and presence.online and not presence.has_dictionary:
            self._without_dictionary.add(name)
        else:
            self._without_dictionary.discard(name)
        leader = presence if presence is not None and presence.leader and presence.online else None
        if leader is not None and not leader.paced:
            self._unpaced.add(name)
        else:
            self._unpaced.discard(name)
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

    def allows_compression(self) -> bool:
        """Return whether there is a leader, and every leader accepts compressed reports."""
        return {leader.expands for leader in self._leaders.values()} == {True}

    def allows_dictionary(self) -> bool:
        return not self._without_dictionary

    def calm_load(self) -> float | None:
        """Return the load per core up to which reports may be held back, or None if no leader or an old one leads."""
        return min((leader.calm_load or 0.0 for leader in self._leaders.values()), default=0.0) or None

    def allows_pacing(self) -> bool:
        """Return whether the agent may probe idle links less often than busy links.

        The answer is False while a controller of release 0.1 leads. Such a controller would treat a rarely probed link
        as untested.
        """
        return not self._unpaced
