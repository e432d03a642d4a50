"""Streams changes as server-sent events to open pages and `vagusctl watch`, without ever waiting for a client.

The first message is `fleet`, a full snapshot. After it come `change` (see `views.FleetChange`), `event`, `ledger`,
`incident` (a new or changed one; missed ones are in /incidents), and `ping` after a period of silence.

Changes are encoded and compressed once for all clients, at most every 250 ms. A full snapshot is assembled from the
parts already sent. Missing parts are built in steps, so that the controller keeps working in between. A client that
falls too far behind on changes gets a new snapshot instead.

Events and ledger entries are never dropped silently. A client that lets too many pile up is disconnected, and catches
up from history using the ID of its last message, `<last event>-<last ledger entry>`.
"""

from __future__ import annotations

import asyncio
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
    Change,
    EventEntry,
    FleetChange,
    FleetView,
    History,
    Snapshot,
    Wanted,
    is_about_accounts,
)
from vagus_controller.views.delta import Deltas

LOOK_EVERY_S: Final = 0.25
# Maximum share of the event loop's time spent on computing changes. A large fleet is therefore checked less often.
_LOOK_SHARE: Final = 0.1
# Maximum seconds between checks for changes, so that no client considers the stream dead.
_LOOK_AT_LEAST_EVERY_S: Final = 2.0
# Seconds for which a full snapshot is reused, for example when many clients reconnect after a restart.
_PICTURE_S: Final = 2.0
# Seconds for which the cache is kept up to date after the last client leaves. When a user navigates, the old page's
# stream ends before the new page's opens.
LINGER_S: Final = 30.0
# Number of uncached nodes and pairs to build per step; about 15 ms of work.
_AT_A_TIME: Final = 250
# Seconds of silence before a ping is sent. The page considers a stream dead after 6 s.
PING_AFTER_S: Final = 3.0
# Seconds to wait for a client to accept a message before concluding that it has stopped reading.
SEND_WITHIN_S: Final = 20.0
MAX_SUBSCRIBERS: Final = 100
MAX_QUEUED: Final = 1000
# Maximum number of changes queued for one client. Beyond that, the client gets a full snapshot instead.
MAX_CHANGES: Final = 20
# Maximum number of missed entries replayed to a reconnecting client. It must read older ones from /events and /ledger.
MAX_RESUMED: Final = 500
_COMPRESSION: Final = 3
# Messages of this many bytes or more take milliseconds to compress, so they are compressed in threads.
_PACK_ASIDE: Final = 500_000
_PING: Final = b"event: ping\ndata: {}\n\n"
# The gzip header. The deflate blocks after it are independent of each other, so each is compressed once for all
# clients.
_GZIP_HEAD: Final = b"\x1f\x8b\x08\0\0\0\0\0\0\xff"

_encode = msgspec.json.Encoder().encode


class Full(Exception):
    """The maximum number of streams is already open."""


class Message:
    """A message shared by many clients, which is encoded and compressed on first use."""

    def __init__(self, topic: bytes, data: FleetView | FleetChange) -> None:
        self._topic, self._data = topic, data

    @cached_property
    def plain(self) -> bytes:
        return b"event: %b\ndata: %b\n\n" % (self._topic, _encode(self._data))

    @cached_property
    def packed(self) -> bytes:
        return pack(self.plain)

    async def pack_aside(self) -> None:
        """Precompute `packed` in two threads if the message is large, to keep the event loop free."""
        plain = memoryview(self.plain)
        if len(plain) >= _PACK_ASIDE and "packed" not in self.__dict__:
            half = len(plain) // 2
            halves = await asyncio.gather(*(asyncio.to_thread(pack, part) for part in (plain[:half], plain[half:])))
            self.packed = b"".join(halves)


def pack(data: bytes | memoryview) -> bytes:
    """Compress `data` into self-contained deflate blocks that can be appended to any gzip stream."""
    deflate = zlib.compressobj(_COMPRESSION, zlib.DEFLATED, -zlib.MAX_WBITS)
    return deflate.compress(data) + deflate.flush(zlib.Z_FULL_FLUSH)


class Subscriber:
    """The queue of messages for one stream client.

    `packs` is True if the client accepts gzip. `accounts` is True if it may see ledger entries about accounts.
    """

    def __init__(self, packs: bool = False, *, accounts: bool = True) -> None:
        self._accounts = accounts
        self.packs = packs
        # IDs of the newest event and the newest ledger entry that this client has been sent.
        self.marks = (0, 0)
        self.entries: deque[EventEntry | LedgerEntry | IncidentView] = deque()
        self.changes: list[Message] = []
        # True while the client needs a full snapshot before it can apply changes.
        self.behind = True
        self.over = False
        self.news = asyncio.Event()

    def add(self, entry: EventEntry | LedgerEntry | IncidentView) -> None:
        if len(self.entries) >= MAX_QUEUED:
            self.entries.clear()
            self.over = True
        if not self.over:
            self.entries.append(entry)
        self.news.set()

    def change(self, message: Message) -> None:
        if self.behind:
            return
        if len(self.changes) < MAX_CHANGES:
            self.changes.append(message)
        else:
            self.changes.clear()
            self.behind = True
        self.news.set()

    def catch_up(
        self, seen: tuple[int, int] | None, newest: tuple[int, int], entries: list[EventEntry | LedgerEntry]
    ) -> None:
        """Queue the history `entries` that the client missed between the IDs `seen` and `newest`.

        Entries that were queued live in the meantime may overlap with them, and are deduplicated.
        """
        later = [
            entry
            for entry in self.entries
            if isinstance(entry, IncidentView) or entry.id > newest[0 if isinstance(entry, EventEntry) else 1]
        ]
        self.entries = deque([*entries, *later])
        self.marks = seen if entries and seen is not None else newest

    def take(self) -> bytes:
        """Empty the queue and return its messages as bytes."""
        self.news.clear()
        parts = []
        while self.entries:
            entry = self.entries.popleft()
            if isinstance(entry, IncidentView):
                parts.append(b"event: incident\ndata: %b\n\n" % _encode(entry))
                continue
            event, ledger = self.marks
            is_event = isinstance(entry, EventEntry)
            self.marks = (max(event, entry.id), ledger) if is_event else (event, max(ledger, entry.id))
            if is_about_accounts(entry) and not self._accounts:
                continue
            topic = b"event" if is_event else b"ledger"
            parts.append(b"id: %d-%d\nevent: %b\ndata: %b\n\n" % (*self.marks, topic, _encode(entry)))
        told = self.written(b"".join(parts)) if parts else b""
        told += b"".join(message.packed if self.packs else message.plain for message in self.changes)
        self.changes.clear()
        return told

    def written(self, data: bytes) -> bytes:
        """Return `data`, compressed if this client accepts gzip."""
        return pack(data) if self.packs else data


class ChangeFeed:
    """Distributes the daemon's changes to all stream clients. All methods run in the event loop."""

    def __init__(self) -> None:
        self._subscribers: set[Subscriber] = set()
        self._deltas, self._snapshot_cache = Deltas(), SnapshotCache()
        self._snapshot: Callable[[], Snapshot] | None = None
        self._timer: asyncio.TimerHandle | None = None
        # Timer that runs after the last client has left, while the cache is still kept up to date.
        self._lingering: asyncio.TimerHandle | None = None
        self._next_look_at = 0.0
        # The last full snapshot while it is still reusable, the time when it was built, and the changes since then.
        self._picture: Message | None = None
        self._picture_at = 0.0
        self._since_picture: list[Message] = []

    @property
    def subscribers(self) -> int:
        return len(self._subscribers)

    def publish(self, change: Change) -> None:
        for subscriber in self._subscribers:
            subscriber.add(change.data)

    def show(self, snapshot: Callable[[], Snapshot]) -> None:
        """Schedule a check for changes in the result of `snapshot`, if a client is connected or recently was."""
        if not self._watched or self._timer is not None:
            return
        self._snapshot = snapshot
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(max(self._next_look_at - loop.time(), 0.0), self._look)

    @property
    def _watched(self) -> bool:
        return bool(self._subscribers) or self._lingering is not None

    def _look(self) -> None:
        self._timer = None
        if not self._watched or self._snapshot is None:
            return
        loop = asyncio.get_running_loop()
        started = thread_time()
        self._tell(self._deltas.look(self._snapshot(), loop.time()))
        pause = min((thread_time() - started) / _LOOK_SHARE, _LOOK_AT_LEAST_EVERY_S)
        self._next_look_at = loop.time() + max(pause, LOOK_EVERY_S)

    def _tell(self, change: FleetChange | None) -> None:
        now = asyncio.get_running_loop().time()
        if now - self._picture_at > _PICTURE_S:
            # The cached snapshot is too old to reuse, so drop it and the changes that followed it.
            self._picture, self._since_picture = None, []
        if change is None:
            return
        message = Message(b"change", self._snapshot_cache.take(change, now))
        if self._picture is not None:
            self._since_picture.append(message)
        for subscriber in self._subscribers:
            subscriber.change(message)

    async def picture(self, subscriber: Subscriber, draw: Callable[[], Snapshot]) -> bytes:
        """Return a full snapshot for a client that has none, and start queueing changes for that client."""
        picture = await self._whole(draw)
        if subscriber.packs:
            await picture.pack_aside()
            if picture is not self._picture:
                picture = await self._whole(draw)
        subscriber.behind = False
        subscriber.changes = list(self._since_picture)
        if self._since_picture:
            subscriber.news.set()
        return picture.packed if subscriber.packs else picture.plain

    async def _whole(self, draw: Callable[[], Snapshot]) -> Message:
        """Return a recent full snapshot, building one if needed. Later changes are in `_since_picture`."""
        now = asyncio.get_running_loop().time
        while self._picture is None or now() - self._picture_at > _PICTURE_S:
            snapshot = draw()
            change = self._deltas.rest(snapshot, now(), _AT_A_TIME)
            self._tell(change)
            if change is None or not (change.nodes or change.pairs):
                whole = self._snapshot_cache.whole(snapshot.head, snapshot.names, snapshot.pairs, now())
                self._picture, self._picture_at, self._since_picture = Message(b"fleet", whole), now(), []
                break
            await asyncio.sleep(0)
        assert self._picture is not None
        return self._picture

    def subscribe(self, subscriber: Subscriber) -> None:
        """Add a stream client. Raises `Full` if there are too many."""
        if len(self._subscribers) >= MAX_SUBSCRIBERS:
            raise Full
        self._subscribers.add(subscriber)
        self._stay()

    def unsubscribe(self, subscriber: Subscriber) -> None:
        self._subscribers.discard(subscriber)
        if not self._subscribers:
            self._stay()
            self._lingering = asyncio.get_running_loop().call_later(LINGER_S, self._forget)

    def _stay(self) -> None:
        if self._lingering is not None:
            self._lingering.cancel()
            self._lingering = None

    def _forget(self) -> None:
        """Drop the cached state, because no client has been connected for a while."""
        self._lingering = None
        self._deltas, self._snapshot_cache = Deltas(), SnapshotCache()
        self._picture, self._since_picture = None, []

    def close(self) -> None:
        """End every open stream."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for subscriber in self._subscribers:
            subscriber.over = True
            subscriber.news.set()


def parse_marks(last_event_id: str) -> tuple[int, int] | None:
    """Parse a Last-Event-ID header into (event ID, ledger ID), or return None if it is not in that format."""
    event, _, ledger = last_event_id.partition("-")
    if event.isdecimal() and ledger.isdecimal() and event.isascii() and ledger.isascii() and len(last_event_id) < 40:
        return int(event), int(ledger)
    return None


def missed(history: History, marks: tuple[int, int] | None) -> tuple[tuple[int, int], list[EventEntry | LedgerEntry]]:
    """Return the newest event and ledger IDs, and the entries after `marks`, oldest first.

    This reads the store, so it must not run in the event loop.
    """
    wanted = Wanted(1 if marks is None else MAX_RESUMED)
    events, ledger = history.events(wanted), history.ledger(wanted)
    newest = (events[0].id if events else 0, ledger[0].id if ledger else 0)
    if marks is None:
        return newest, []
    after: list[EventEntry | LedgerEntry] = [entry for entry in events if entry.id > marks[0]]
    after += [entry for entry in ledger if entry.id > marks[1]]
    return newest, sorted(after, key=lambda entry: (entry.at, entry.id))


class StreamResponse(ASGIResponse):
    """A response that streams one subscriber's messages.

    It ends when the client disconnects, loses its authorisation (`still`) or stops reading, or when the feed closes.
    `catch_up` queues the entries that the client missed, and `draw` returns a current snapshot of the fleet.
    """

    def __init__(
        self,
        feed: ChangeFeed,
        subscriber: Subscriber,
        catch_up: Callable[[], Awaitable[None]],
        draw: Callable[[], Snapshot],
        still: Callable[[], bool],
    ) -> None:
        super().__init__()
        self._still = still
        self._feed = feed
        self._subscriber = subscriber
        self._catch_up = catch_up
        self._draw = draw

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        subscriber = self._subscriber
        gone = asyncio.ensure_future(_wait_for_disconnect(receive, subscriber))
        headers = [
            (b"content-type", b"text/event-stream"),
            (b"x-accel-buffering", b"no"),
            (b"vary", b"accept-encoding"),
        ]
        if subscriber.packs:
            headers.append((b"content-encoding", b"gzip"))
        try:
            await send({"type": "http.response.start", "status": 200, "headers": headers})
            await self._catch_up()
            told = subscriber.written(b"retry: 1000\n\n") + subscriber.take()
            # Always send an ID, so that the client can resume even if it has not received any entry yet.
            told += subscriber.written(b"id: %d-%d\n" % subscriber.marks)
            told += await self._feed.picture(subscriber, self._draw)
            await self._tell(send, _GZIP_HEAD + told if subscriber.packs else told)
            while not (subscriber.over or gone.done()) and self._still():
                try:
                    async with asyncio.timeout(PING_AFTER_S):
                        await subscriber.news.wait()
                except TimeoutError:
                    await self._tell(send, subscriber.written(_PING))
                else:
                    told = subscriber.take()
                    if subscriber.behind:
                        told += await self._feed.picture(subscriber, self._draw)
                    await self._tell(send, told)
            async with asyncio.timeout(SEND_WITHIN_S):
                await send({"type": "http.response.body", "body": b"", "more_body": False})
        except TimeoutError:
            # Give up on a client that has stopped reading. uvicorn closes the incomplete response.
            return
        finally:
            gone.cancel()
            self._feed.unsubscribe(subscriber)

    async def _tell(self, send: Send, data: bytes) -> None:
        if data:
            async with asyncio.timeout(SEND_WITHIN_S):
                await send({"type": "http.response.body", "body": data, "more_body": True})


async def _wait_for_disconnect(receive: Receive, subscriber: Subscriber) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass
    subscriber.over = True
    subscriber.news.set()
