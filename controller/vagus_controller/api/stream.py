"""Streams live updates to open web pages and to `vagusctl watch`, as server-sent events.

The controller never waits for a slow client. A client receives these types of message:

- `fleet`: a full snapshot of the fleet. This is the first message.
- `change`: what has changed in the fleet since the previous message (see `views.FleetChange`).
- `event` and `ledger`: a new entry in the event log or in the ledger (the audit log).
- `incident`: a new or changed incident. A client that missed some must read them from /incidents.
- `ping`: sent when there has been no other message for a while.

The fleet is checked at most every 250 ms. Each change is encoded and compressed once for all clients. A full snapshot
reuses the JSON of the nodes and pairs that were already sent. The remaining nodes and pairs are encoded in batches, so
that the controller can do other work in between. A client that falls too far behind gets a new snapshot instead of the
changes that it missed.

Events and ledger entries are never dropped silently. If too many are queued for a client, the client is disconnected.
When the client reconnects, it sends the ID of its last message, and gets the missed entries from the history. That ID
has the form `<last event ID>-<last ledger entry ID>`.
"""

from __future__ import annotations

import asyncio
import struct
import zlib
from collections import deque
from collections.abc import Awaitable, Callable
from functools import cached_property
from time import thread_time
from typing import Final

import msgspec
from litestar.response.base import ASGIResponse
from litestar.types import Receive, Scope, Send

from vagus_controller.api.snapshot_cache import SnapshotCache
from vagus_controller.models.records import IncidentView, LedgerEntry
from vagus_controller.models.views import (
    PAIRS_PER_SLICE,
    EventEntry,
    FleetChange,
    FleetView,
    HistoryQuery,
    HistoryReader,
    HistoryUpdate,
    Snapshot,
    is_about_accounts,
)
from vagus_controller.views.delta import Deltas
from vagus_controller.views.timeline_rows import decision_view, event_view

MIN_POLL_INTERVAL_S: Final = 0.25
# Maximum share of the event loop's time to spend on checking the fleet for changes. In a large fleet each check takes
# longer, so checks run less often.
_MAX_POLL_SHARE: Final = 0.1
# Maximum seconds between checks for changes, so that no client considers the stream dead.
_MAX_POLL_INTERVAL_S: Final = 2.0
# Seconds for which a full snapshot is reused, for example when many clients reconnect after a restart.
_SNAPSHOT_TTL_S: Final = 2.0
# Seconds for which the cache is kept up to date after the last client leaves. When a user follows a link, the old page
# closes its stream shortly before the new page opens one. Keeping the cache makes the new page load quickly.
LINGER_S: Final = 30.0
# Seconds of silence before a ping is sent. The page considers a stream dead after 6 s.
PING_AFTER_S: Final = 3.0
# Seconds to wait for a client to accept a message before concluding that it has stopped reading.
SEND_TIMEOUT_S: Final = 20.0
MAX_SUBSCRIBERS: Final = 100
MAX_QUEUED: Final = 1000
# Maximum number of changes queued for one client. Beyond that, the client gets a full snapshot instead.
MAX_CHANGES: Final = 20
# Maximum number of missed events, and of missed ledger entries, that are resent to a client that reconnects. The client
# must read older entries from /events and /ledger.
MAX_RESUMED: Final = 500
_COMPRESSION_LEVEL: Final = 3
# Messages of this many bytes or more take milliseconds to compress, so they are compressed in threads.
_THREADED_COMPRESSION_BYTES: Final = 500_000
_PING: Final = b"event: ping\ndata: {}\n\n"
# The header that starts each client's gzip stream. The deflate blocks that follow are independent of each other, so a
# message can be compressed once and sent to all clients.
_GZIP_HEADER: Final = b"\x1f\x8b\x08\0\0\0\0\0\0\xff"
# An empty deflate block that is marked as the final one.
_LAST_BLOCK: Final = b"\x03\0"

_encode = msgspec.json.Encoder().encode


class TooManyStreams(Exception):
    """The maximum number of streams is already open."""


class StreamMessage:
    """A message shared by many clients, which is encoded and compressed on first use."""

    def __init__(self, topic: bytes, data: FleetView | FleetChange) -> None:
        self._topic, self._data = topic, data

    @cached_property
    def plain(self) -> bytes:
        return b"event: %b\ndata: %b\n\n" % (self._topic, _encode(self._data))

    @cached_property
    def packed(self) -> bytes:
        return compress_block(self.plain)

    async def compress_in_threads(self) -> None:
        """Compress a large message in advance, in two threads, so that the event loop is not blocked."""
        plain = memoryview(self.plain)
        if len(plain) >= _THREADED_COMPRESSION_BYTES and "packed" not in self.__dict__:
            half = len(plain) // 2
            halves = await asyncio.gather(
                *(asyncio.to_thread(compress_block, part) for part in (plain[:half], plain[half:]))
            )
            self.packed = b"".join(halves)


def compress_block(data: bytes | memoryview) -> bytes:
    """Compress `data` into self-contained deflate blocks that can be appended to any gzip stream."""
    deflate = zlib.compressobj(_COMPRESSION_LEVEL, zlib.DEFLATED, -zlib.MAX_WBITS)
    return deflate.compress(data) + deflate.flush(zlib.Z_FULL_FLUSH)


class StreamSubscriber:
    """The queue of messages for one stream client.

    `accepts_gzip` is True if the client accepts gzip. `accounts` is True if the client may see ledger entries about
    user accounts.
    """

    def __init__(self, accepts_gzip: bool = False, *, accounts: bool = True) -> None:
        self._sees_accounts = accounts
        self.accepts_gzip = accepts_gzip
        # IDs of the newest event and the newest ledger entry that this client has been sent.
        self.marks = (0, 0)
        self.entries: deque[EventEntry | LedgerEntry | IncidentView] = deque()
        self.changes: list[StreamMessage] = []
        # True while the client needs a full snapshot before it can apply changes.
        self.needs_snapshot = True
        self.closed = False
        self.wakeup = asyncio.Event()
        # The CRC-32 and the length of the uncompressed data so far. gzip's trailer must contain both.
        self._checksum = self._size = 0

    def add(self, entry: EventEntry | LedgerEntry | IncidentView) -> None:
        if len(self.entries) >= MAX_QUEUED:
            self.entries.clear()
            self.closed = True
        if not self.closed:
            self.entries.append(entry)
        self.wakeup.set()

    def add_change(self, message: StreamMessage) -> None:
        if self.needs_snapshot:
            return
        if len(self.changes) < MAX_CHANGES:
            self.changes.append(message)
        else:
            self.changes.clear()
            self.needs_snapshot = True
        self.wakeup.set()

    def catch_up(
        self, seen: tuple[int, int] | None, newest: tuple[int, int], entries: list[EventEntry | LedgerEntry]
    ) -> None:
        """Queue the history `entries` that the client missed while it was disconnected.

        `seen` holds the last event and ledger IDs that the client received, and `newest` holds the last IDs in the
        history. A new entry may have been queued while the history was being read. Such an entry is sent only once.
        """
        later = [
            entry
            for entry in self.entries
            if isinstance(entry, IncidentView) or entry.id > newest[0 if isinstance(entry, EventEntry) else 1]
        ]
        self.entries = deque([*entries, *later])
        self.marks = seen if entries and seen is not None else newest

    def drain(self) -> bytes:
        """Empty the queue and return its messages as bytes."""
        self.wakeup.clear()
        parts = []
        while self.entries:
            entry = self.entries.popleft()
            if isinstance(entry, IncidentView):
                parts.append(b"event: incident\ndata: %b\n\n" % _encode(entry))
                continue
            event, ledger = self.marks
            is_event = isinstance(entry, EventEntry)
            self.marks = (max(event, entry.id), ledger) if is_event else (event, max(ledger, entry.id))
            if is_about_accounts(entry) and not self._sees_accounts:
                continue
            topic = b"event" if is_event else b"ledger"
            view = event_view(entry) if isinstance(entry, EventEntry) else decision_view(entry)
            parts.append(b"id: %d-%d\nevent: %b\ndata: %b\n\n" % (*self.marks, topic, _encode(view)))
        chunk = self.encode(b"".join(parts)) if parts else b""
        chunk += b"".join(map(self.encode, self.changes))
        self.changes.clear()
        return chunk

    def encode(self, data: bytes | StreamMessage) -> bytes:
        """Return `data`, compressed if this client accepts gzip.

        Each call updates the stream's checksum, so the caller must send every result, in the order of the calls.
        """
        plain = data if isinstance(data, bytes) else data.plain
        if not self.accepts_gzip:
            return plain
        self._checksum, self._size = zlib.crc32(plain, self._checksum), self._size + len(plain)
        return compress_block(data) if isinstance(data, bytes) else data.packed

    def end(self) -> bytes:
        """Return gzip's final block and trailer, or nothing without gzip. Strict clients fail if they are missing."""
        return _LAST_BLOCK + struct.pack("<II", self._checksum, self._size % 2**32) if self.accepts_gzip else b""


class ChangeFeed:
    """Distributes the daemon's changes to all stream clients. All methods run in the event loop."""

    def __init__(self) -> None:
        self._subscribers: set[StreamSubscriber] = set()
        self._deltas, self._snapshot_cache = Deltas(), SnapshotCache()
        self._get_snapshot: Callable[[], Snapshot] | None = None
        self._timer: asyncio.TimerHandle | None = None
        # Starts when the last client leaves, and clears the cache after `LINGER_S` seconds.
        self._linger_timer: asyncio.TimerHandle | None = None
        self._next_poll_at = 0.0
        # The last full snapshot of the fleet, which new clients can reuse, or None once it is too old. The next two
        # fields hold the time when it was built, and the changes since then.
        self._full_message: StreamMessage | None = None
        self._full_message_at = 0.0
        self._changes_since_full: list[StreamMessage] = []

    @property
    def subscribers(self) -> int:
        return len(self._subscribers)

    def publish(self, change: HistoryUpdate) -> None:
        for subscriber in self._subscribers:
            subscriber.add(change.data)

    def schedule_poll(self, snapshot: Callable[[], Snapshot]) -> None:
        """Schedule a check of `snapshot()` for changes, if a client is connected or has recently left."""
        if not self._is_watched or self._timer is not None:
            return
        self._get_snapshot = snapshot
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(max(self._next_poll_at - loop.time(), 0.0), self._poll)

    @property
    def _is_watched(self) -> bool:
        return bool(self._subscribers) or self._linger_timer is not None

    def _poll(self, spent_s: float = 0.0) -> None:
        """Do one step of a check for changes. `spent_s` is the CPU time of its earlier steps."""
        self._timer = None
        if not self._is_watched or self._get_snapshot is None:
            return
        loop = asyncio.get_running_loop()
        started = thread_time()
        step = self._deltas.resume if self._deltas.has_pending else self._deltas.poll
        self._broadcast(step(self._get_snapshot(), loop.time()))
        spent_s += thread_time() - started
        if self._deltas.has_pending:
            self._timer = loop.call_later(0, self._poll, spent_s)
            return
        pause = min(spent_s / _MAX_POLL_SHARE, _MAX_POLL_INTERVAL_S)
        self._next_poll_at = loop.time() + max(pause, MIN_POLL_INTERVAL_S)

    def _broadcast(self, change: FleetChange | None) -> None:
        now = asyncio.get_running_loop().time()
        if now - self._full_message_at > _SNAPSHOT_TTL_S:
            # The cached snapshot is too old to reuse, so drop it and the changes that followed it.
            self._full_message, self._changes_since_full = None, []
        if change is None:
            return
        message = StreamMessage(b"change", self._snapshot_cache.apply(change, now))
        if self._full_message is not None:
            self._changes_since_full.append(message)
        for subscriber in self._subscribers:
            subscriber.add_change(message)

    async def initial_snapshot(self, subscriber: StreamSubscriber, get_snapshot: Callable[[], Snapshot]) -> bytes:
        """Return a full snapshot for a client that has none, and start queueing changes for that client."""
        message = await self._get_full_message(get_snapshot)
        if subscriber.accepts_gzip:
            await message.compress_in_threads()
            if message is not self._full_message:
                message = await self._get_full_message(get_snapshot)
        subscriber.needs_snapshot = False
        subscriber.changes = list(self._changes_since_full)
        if self._changes_since_full:
            subscriber.wakeup.set()
        return subscriber.encode(message)

    async def _get_full_message(self, get_snapshot: Callable[[], Snapshot]) -> StreamMessage:
        """Return a recent full snapshot, building one if needed. Later changes are in `_changes_since_full`."""
        now = asyncio.get_running_loop().time
        while self._full_message is None or now() - self._full_message_at > _SNAPSHOT_TTL_S:
            snapshot = get_snapshot()
            change = self._deltas.backfill(snapshot, now(), PAIRS_PER_SLICE)
            self._broadcast(change)
            if change is None or not (change.nodes or change.pairs):
                fleet = self._snapshot_cache.full_snapshot(snapshot.head, snapshot.names, snapshot.pairs, now())
                self._full_message, self._full_message_at, self._changes_since_full = (
                    StreamMessage(b"fleet", fleet),
                    now(),
                    [],
                )
                break
            await asyncio.sleep(0)
        assert self._full_message is not None
        return self._full_message

    def subscribe(self, subscriber: StreamSubscriber) -> None:
        """Add a stream client. Raises `TooManyStreams` if there are too many."""
        if len(self._subscribers) >= MAX_SUBSCRIBERS:
            raise TooManyStreams
        self._subscribers.add(subscriber)
        self._cancel_linger()

    def unsubscribe(self, subscriber: StreamSubscriber) -> None:
        self._subscribers.discard(subscriber)
        if not self._subscribers:
            self._cancel_linger()
            self._linger_timer = asyncio.get_running_loop().call_later(LINGER_S, self._clear_cache)

    def _cancel_linger(self) -> None:
        if self._linger_timer is not None:
            self._linger_timer.cancel()
            self._linger_timer = None

    def _clear_cache(self) -> None:
        """Drop the cached state, because no client has been connected for a while."""
        self._linger_timer = None
        self._deltas, self._snapshot_cache = Deltas(), SnapshotCache()
        self._full_message, self._changes_since_full = None, []

    def close(self) -> None:
        """End every open stream."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for subscriber in self._subscribers:
            subscriber.closed = True
            subscriber.wakeup.set()


def parse_marks(last_event_id: str) -> tuple[int, int] | None:
    """Parse a Last-Event-ID header into (event ID, ledger ID), or return None if it is not in that format."""
    event, _, ledger = last_event_id.partition("-")
    if event.isdecimal() and ledger.isdecimal() and event.isascii() and ledger.isascii() and len(last_event_id) < 40:
        return int(event), int(ledger)
    return None


def read_missed(
    history: HistoryReader, marks: tuple[int, int] | None
) -> tuple[tuple[int, int], list[EventEntry | LedgerEntry]]:
    """Return the newest event and ledger IDs, and the entries after `marks`, oldest first.

    This reads the store, so it must not run in the event loop.
    """
    wanted = HistoryQuery(1 if marks is None else MAX_RESUMED)
    events, ledger = history.events(wanted), history.ledger(wanted)
    newest = (events[0].id if events else 0, ledger[0].id if ledger else 0)
    if marks is None:
        return newest, []
    after: list[EventEntry | LedgerEntry] = [entry for entry in events if entry.id > marks[0]]
    after += [entry for entry in ledger if entry.id > marks[1]]
    return newest, sorted(after, key=lambda entry: (entry.at, entry.id))


class StreamResponse(ASGIResponse):
    """A response that streams one subscriber's messages.

    The response ends when the client disconnects or stops reading, when `is_authorized` returns False, or when the feed
    closes. `catch_up` queues the entries that the client missed. `get_snapshot` returns a current snapshot of the
    fleet.
    """

    def __init__(
        self,
        feed: ChangeFeed,
        subscriber: StreamSubscriber,
        catch_up: Callable[[], Awaitable[None]],
        get_snapshot: Callable[[], Snapshot],
        is_authorized: Callable[[], bool],
    ) -> None:
        super().__init__()
        self._is_authorized = is_authorized
        self._feed = feed
        self._subscriber = subscriber
        self._catch_up = catch_up
        self._get_snapshot = get_snapshot

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        subscriber = self._subscriber
        disconnected = asyncio.ensure_future(_wait_for_disconnect(receive, subscriber))
        headers = [
            (b"content-type", b"text/event-stream"),
            (b"x-accel-buffering", b"no"),
            (b"vary", b"accept-encoding"),
        ]
        if subscriber.accepts_gzip:
            headers.append((b"content-encoding", b"gzip"))
        try:
            await send({"type": "http.response.start", "status": 200, "headers": headers})
            await self._catch_up()
            chunk = subscriber.encode(b"retry: 1000\n\n") + subscriber.drain()
            # Always send an ID, so that the client can resume even if it has not received any entry yet.
            chunk += subscriber.encode(b"id: %d-%d\n" % subscriber.marks)
            chunk += await self._feed.initial_snapshot(subscriber, self._get_snapshot)
            await self._send_chunk(send, _GZIP_HEADER + chunk if subscriber.accepts_gzip else chunk)
            while not (subscriber.closed or disconnected.done()) and self._is_authorized():
                try:
                    async with asyncio.timeout(PING_AFTER_S):
                        await subscriber.wakeup.wait()
                except TimeoutError:
                    await self._send_chunk(send, subscriber.encode(_PING))
                else:
                    chunk = subscriber.drain()
                    if subscriber.needs_snapshot:
                        chunk += await self._feed.initial_snapshot(subscriber, self._get_snapshot)
                    await self._send_chunk(send, chunk)
            async with asyncio.timeout(SEND_TIMEOUT_S):
                await send({"type": "http.response.body", "body": subscriber.end(), "more_body": False})
        except TimeoutError:
            # Give up on a client that has stopped reading. uvicorn closes the incomplete response.
            return
        finally:
            disconnected.cancel()
            self._feed.unsubscribe(subscriber)

    async def _send_chunk(self, send: Send, data: bytes) -> None:
        if data:
            async with asyncio.timeout(SEND_TIMEOUT_S):
                await send({"type": "http.response.body", "body": data, "more_body": True})


async def _wait_for_disconnect(receive: Receive, subscriber: StreamSubscriber) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass
    subscriber.closed = True
    subscriber.wakeup.set()
