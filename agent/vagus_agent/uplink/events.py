"""Gives each of the agent's events a sequence number, logs the event and publishes it."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import Final

from vagus_agent.config import Config
from vagus_agent.links.assigned.saver import describe_cause
from vagus_agent.links.link import LinkMonitor
from vagus_agent.uplink import report
from vagus_protocol.messages import Etcd, Event, EventDetails, EventKind, Link, Service, System, Unwritten
from vagus_runtime.rate_limit import RateLimiter

log = logging.getLogger("vagus")

# A published event's text is cut to this many characters. The log gets the whole text.
_MAX_TEXT: Final = 1000


class EventPublisher:
    """Logs each event and passes it to `send`. `seq` is the number of the last event in this run of the agent."""

    def __init__(self, config: Config, session: str, send: Callable[[Event], None]) -> None:
        self._config = config
        self._session = session
        self._send = send
        self._rate_limiter = RateLimiter()
        self.seq = 0

    def publish(
        self, kind: EventKind, text: str, level: int = logging.INFO, peer: str = "", details: EventDetails | None = None
    ) -> None:
        log.log(level, "%s", text)
        self.seq += 1
        self._send(
            Event(
                v=1,
                node=self._config.node,
                session=self._session,
                seq=self.seq,
                kind=kind,
                text=text[:_MAX_TEXT],
                warning=level > logging.INFO,
                peer=peer,
                details=details,
            )
        )

    def publish_link(self, link: LinkMonitor, siblings: Sequence[Link]) -> None:
        """Publish a link's new state together with the states of all links to the same peer.

        The event is sent before it is logged, because a failover may be waiting for it.
        """
        self.seq += 1
        event = report.link_event(self._config, self._session, self.seq, link, siblings)
        self._send(event)
        log.info("%s", event.text)

    def warn_rate_limited(self, subject: str, kind: EventKind, text: str, prefix: str = "") -> bool:
        """Publish a warning unless it was published recently, and return whether it was published."""
        notice = self._rate_limiter.admit(subject, text, monotonic())
        if notice is not None:
            self.publish(kind, notice + prefix + text, logging.WARNING)
        return notice is not None


class HealthEvents:
    """Turns changes in this node's health into events."""

    def __init__(self, events: EventPublisher) -> None:
        self._events = events
        self._hanging: set[str] = set()
        self._unwritten: Unwritten | None = None
        self._reported_datagrams = 0

    def on_etcd_change(self, loop: asyncio.AbstractEventLoop, etcd: Etcd) -> None:
        """Publish an event about a change in etcd.

        This method runs in the etcd probe's thread, so it passes the event to the event loop `loop`.
        """
        text = (
            f"etcd: term {etcd.term}, leader {etcd.leader_id or 'none'}" if etcd.answering else f"etcd: {etcd.reason}"
        )
        details = EventDetails(etcd_term=etcd.term, etcd_leader=etcd.leader_id) if etcd.answering else None
        with suppress(RuntimeError):
            # A RuntimeError means that the event loop has closed, so the event cannot be published.
            loop.call_soon_threadsafe(partial(self._events.publish, EventKind.ETCD, text, details=details))

    def on_service_change(self, name: str, service: Service) -> None:
        text = f"{name} is responding again" if service.ok else f"{name}: {service.reason}"
        self._events.publish(EventKind.SERVICE, text, logging.INFO if service.ok else logging.WARNING, service.peer)

    def on_restored(self, restored: list[str]) -> None:
        if restored:
            text = f"drift: restored what another program removed or changed: {', '.join(restored)}"
            self._events.publish(EventKind.DRIFT, text, logging.WARNING)

    def check_hanging_sources(self, system: System) -> None:
        """Publish one event when a metric source starts to hang, and another when it responds again."""
        hanging = {unread.what for unread in system.unread if unread.cause == "hangs"}
        for source in hanging - self._hanging:
            text = f"{source} is not responding: its metrics are missing until it recovers"
            self._events.publish(EventKind.AGENT, text, logging.WARNING)
        for source in self._hanging - hanging:
            self._events.publish(EventKind.AGENT, f"{source} is responding again")
        self._hanging = hanging

    def check_write_errors(self, unwritten: Unwritten | None) -> None:
        """Publish an event when the state file becomes unwritable or writable again, or when the error changes."""
        before, self._unwritten = self._unwritten, unwritten
        if unwritten is not None and (before is None or before.cause != unwritten.cause):
            text = f"{unwritten.what} cannot be written: {describe_cause(unwritten.cause)}"
            text += "; after a restart an old decision could be accepted"
            self._events.publish(EventKind.AGENT, text, logging.WARNING)
        elif unwritten is None and before is not None:
            self._events.publish(EventKind.AGENT, f"{before.what} is writable again")

    def check_rejected_datagrams(self, total: int) -> None:
        """Warn about the datagrams that were rejected since the last warning.

        `total` is the number rejected since the agent started.
        """
        if total > self._reported_datagrams:
            count = total - self._reported_datagrams
            text = "datagrams on the probe port from outside this fleet"
            if self._events.warn_rate_limited("probes", EventKind.REFUSED, text, f"{count} "):
                self._reported_datagrams = total
