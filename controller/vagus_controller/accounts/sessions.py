"""Tracks sessions, known devices, and when each API token was last used.

`now` is wall-clock time, because this state survives restarts.
"""

from __future__ import annotations

from typing import Final, TypeVar

from msgspec import Struct

from vagus_controller.accounts.model import Origin, Role

# Session limits, in total and per user; the least recently used session is evicted. The per-user limit stops one user
# from evicting the others.
MAX_SESSIONS: Final = 2000
MAX_EACH: Final = 40
# Minimum seconds between updates of a last-used time, so that requests do not each cause a disk write.
NOTE_EVERY_S: Final = 60.0


class Session(Struct, kw_only=True):
    """A signed-in browser session.

    For an OpenID user, `role` comes from the provider's claims. For a password user, the current role is looked up
    instead.
    """

    user: str
    origin: Origin
    # The user's password `serial`, or the hash of the `[http.oidc]` settings. The session ends when that value changes.
    under: str
    role: Role
    made_at: float
    used_at: float


class Device(Struct, kw_only=True):
    """A browser that has signed in as `user` before, and so gets its own rate limit (see `throttle`)."""

    user: str
    used_at: float


class Notes(Struct, kw_only=True):
    """The contents of `sessions.json`.

    `sessions` and `devices` are keyed by the digest of the browser's secret. `used` maps token IDs to their last-used
    times.
    """

    v: int = 1
    sessions: dict[str, Session] = {}
    devices: dict[str, Device] = {}
    used: dict[str, float] = {}


T = TypeVar("T", Session, Device)


class Sessions:
    def __init__(self, idle_s: float, longest_s: float, notes: Notes | None = None) -> None:
        self._idle_s = idle_s
        self._longest_s = longest_s
        self.notes = notes or Notes()
        # Whether there are changes that have not been saved to disk.
        self.changed = False

    def begin(self, key: str, session: Session) -> None:
        self.notes.sessions[key] = session
        _bound(self.notes.sessions, MAX_SESSIONS, MAX_EACH, key)
        self.changed = True

    def find(self, key: str, now: float) -> Session | None:
        """Return the session for `key` and mark it as used, or return None if it is unknown or expired.

        A clock that jumps backwards never expires a session.
        """
        session = self.notes.sessions.get(key)
        if session is None:
            return None
        if self._is_over(session, now):
            self.end(key)
            return None
        if now - session.used_at >= NOTE_EVERY_S:
            session.used_at = now
            self.changed = True
        return session

    def end(self, key: str) -> Session | None:
        session = self.notes.sessions.pop(key, None)
        self.changed = self.changed or session is not None
        return session

    def end_expired(self, now: float) -> None:
        for key in [*self.notes.sessions]:
            if self._is_over(self.notes.sessions[key], now):
                self.end(key)

    def _is_over(self, session: Session, now: float) -> bool:
        return now - session.used_at > self._idle_s or now - session.made_at > self._longest_s

    def move(self, by_s: float) -> None:
        """Shift all timestamps by `by_s` after a clock jump, so that every entry keeps its age."""
        for session in self.notes.sessions.values():
            session.made_at += by_s
            session.used_at += by_s
        for device in self.notes.devices.values():
            device.used_at += by_s
        for token_id in self.notes.used:
            self.notes.used[token_id] += by_s
        self.changed = True

    def know_device(self, key: str, user: str, now: float) -> None:
        self.notes.devices[key] = Device(user=user, used_at=now)
        _bound(self.notes.devices, MAX_SESSIONS, MAX_EACH, key)
        self.changed = True

    def is_device_of(self, key: str, user: str) -> bool:
        device = self.notes.devices.get(key)
        return device is not None and device.user == user

    def token_used(self, token_id: str, now: float) -> None:
        if abs(now - self.notes.used.get(token_id, 0.0)) >= NOTE_EVERY_S:
            self.notes.used[token_id] = now
            self.changed = True

    def forget_tokens_but(self, known: set[str]) -> None:
        for token_id in self.notes.used.keys() - known:
            del self.notes.used[token_id]


def _bound(table: dict[str, T], most: int, most_each: int, key: str) -> None:
    """Evict the least recently used entries over the limits: first those of the user who owns `key`, then anyone's."""
    mine = [each for each in table if table[each].user == table[key].user]
    for keys, bound in ((mine, most_each), ([*table], most)):
        for _ in range(len(keys) - bound):
            oldest = min((each for each in keys if each in table), key=lambda each: table[each].used_at)
            table.pop(oldest)
