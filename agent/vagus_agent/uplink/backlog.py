"""A bounded queue of events that wait to be sent to a broker.

Events are sent in order. An event that the broker does not acknowledge is sent again. When the queue is full, the
oldest events are dropped and counted.
"""

from __future__ import annotations

from collections import deque

import msgspec

from vagus_protocol.messages import Event


class Backlog:
    """Holds events until the broker acknowledges them.

    Call `peek` to get an event, and `mark_sent` after sending the event. Later, call `mark_acked` or `requeue`. At most
    `limit` events wait to be sent. At most `window` sent events wait for an acknowledgement. `now` is in monotonic
    seconds.
    """

    def __init__(self, limit: int, window: int = 16) -> None:
        self.dropped = 0
        self._limit = max(limit, 1)
        # Keep `window` below mosquitto's max_inflight_messages (20), because the agent's other QoS 1 messages count
        # towards that limit too.
        self._window = window
        self._waiting: deque[tuple[float, Event]] = deque()
        self._in_flight: dict[int, tuple[float, Event]] = {}
        # The sequence number of the newest link event about each peer.
        self._newest: dict[str, int] = {}

    def __len__(self) -> int:
        return len(self._waiting) + len(self._in_flight)

    def add(self, now: float, event: Event) -> None:
        if event.links:
            self._newest[event.peer] = event.seq
        self._waiting.append((now, event))
        self._trim()

    def peek(self, now: float) -> Event | None:
        """Return the next event to send, with `age_s` and `superseded` updated.

        Return None if the queue is empty, or if `window` events already wait for an acknowledgement.
        """
        if not self._waiting or len(self._in_flight) >= self._window:
            return None
        since, event = self._waiting[0]
        return msgspec.structs.replace(
            event,
            age_s=round(event.age_s + max(now - since, 0.0), 3),
            superseded=bool(event.links) and event.seq < self._newest[event.peer],
        )

    def mark_sent(self, message_id: int) -> None:
        """Record that the event from `peek` was sent as message `message_id`."""
        self._in_flight[message_id] = self._waiting.popleft()

    def is_in_flight(self, message_id: int) -> bool:
        """Return whether message `message_id` is an unacknowledged event."""
        return message_id in self._in_flight

    def mark_acked(self, message_id: int) -> None:
        """Record that the broker acknowledged message `message_id`. Messages that are not events are ignored."""
        self._in_flight.pop(message_id, None)

    def requeue(self) -> None:
        """Move the unacknowledged events back to the front of the queue.

        Call this when the session is lost, or when the broker reports that nobody subscribes to the events.
        """
        self._waiting.extendleft(reversed(self._in_flight.values()))
        self._in_flight.clear()
        self._trim()

    def _trim(self) -> None:
        while len(self._waiting) > self._limit:
            self._waiting.popleft()
            self.dropped += 1
