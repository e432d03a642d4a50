"""Tracks sessions, known devices, and when each API token was last used.

`now` is wall-clock time, because this state survives restarts.
"""

from __future__ import annotations

from typing import Final, TypeVar

from msgspec import Struct

from vagus_controller.accounts.model import Origin, Role

# The maximum number of sessions, in total and for each user. When a limit is exceeded, the least recently used session
# ends. The limit for each user stops one user from pushing out the sessions of other users.
MAX_SESSIONS: Final = 2000
MAX_SESSIONS_PER_USER: Final = 40
# Minimum seconds between updates of the time of last use. Without this limit, every request would cause a disk write.
TOUCH_INTERVAL_S: Final = 60.0
# The lifetime of a session with "Stay signed in". Browsers keep a cookie for at most 400 days.
STAY_S: Final = 365 * 86_400
# Such a session has no idle limit, so its time of last use is only for display.
_STAY_TOUCH_INTERVAL_S: Final = 6 * 3600.0


class BrowserSession(Struct, kw_only=True):
    """A signed-in browser session.

    For an OpenID user, `role` comes from the provider's claims. For a user with a password, `role` is ignored, and each
    request looks up the user's current role.
    """

    user: str
    origin: Origin
    # The session is valid only while this value matches the current credentials. For a user with a password, the value
    # is the user's `serial`, which changes with the password. For an OpenID user, the value is the hash of the
    # `[http.oidc]` settings.
    under: str
    role: Role
    made_at: float
    used_at: float
    # Whether the user chose "Stay signed in".
    stays: bool = False
    # The browser's name and address at sign-in, by which the user recognises the device.
    browser: str = ""
    address: str = ""
    # The provider's ID for an OpenID user; "" if the user signed in under release 0.9.
    subject: str = ""


class KnownDevice(Struct, kw_only=True):
    """A browser that has signed in as `user` before. Failed sign-ins from other clients cannot lock it out."""

    user: str
    used_at: float


class SessionState(Struct, kw_only=True):
    """The contents of `sessions.json`.

    `sessions` and `devices` are keyed by the digest of the browser's secret. `used` maps token IDs to their last-used
    times.
    """

    v: int = 1
    sessions: dict[str, BrowserSession] = {}
    devices: dict[str, KnownDevice] = {}
    used: dict[str, float] = {}


T = TypeVar("T", BrowserSession, KnownDevice)


class SessionStore:
    def __init__(
        self, idle_s: float, max_age_s: float, state: SessionState | None = None, *, may_stay: bool = True
    ) -> None:
        self.may_stay = may_stay
        self._idle_s = idle_s
        self._max_age_s = max_age_s
        self.state = state or SessionState()
        # Whether there are changes that have not been saved to disk.
        self.dirty = False
        # Whether the file on disk may still grant access that has been withdrawn.
        self.has_unsaved_revocation = False

    def add(self, key: str, session: BrowserSession) -> None:
        self.state.sessions[key] = session
        _evict_oldest(self.state.sessions, MAX_SESSIONS, MAX_SESSIONS_PER_USER, key)
        self.dirty = True

    def find(self, key: str, now: float) -> BrowserSession | None:
        """Return the session for `key` and mark it as used, or return None if it is unknown or expired.

        A clock that jumps backwards never expires a session.
        """
        session = self.state.sessions.get(key)
        if session is None:
            return None
        if self._is_expired(session, now):
            self.end(key)
            return None
        if now - session.used_at >= (_STAY_TOUCH_INTERVAL_S if self.stays(session) else TOUCH_INTERVAL_S):
            session.used_at = now
            self.dirty = True
        return session

    def end(self, key: str) -> BrowserSession | None:
        session = self.state.sessions.pop(key, None)
        self.dirty = self.dirty or session is not None
        return session

    def revoke(self, key: str) -> BrowserSession | None:
        """End a session that would still be valid if a restart read it from disk."""
        session = self.end(key)
        self.has_unsaved_revocation |= session is not None
        return session

    def end_expired(self, now: float) -> None:
        for key in [*self.state.sessions]:
            if self._is_expired(self.state.sessions[key], now):
                self.end(key)

    def stays(self, session: BrowserSession) -> bool:
        return session.stays and self.may_stay

    def _is_expired(self, session: BrowserSession, now: float) -> bool:
        if self.stays(session):
            return now - session.made_at > STAY_S
        return now - session.used_at > self._idle_s or now - session.made_at > self._max_age_s

    def shift_times(self, offset_s: float) -> None:
        """Shift all timestamps by `offset_s` after a clock jump, so that every entry keeps its age."""
        for session in self.state.sessions.values():
            session.made_at += offset_s
            session.used_at += offset_s
        for device in self.state.devices.values():
            device.used_at += offset_s
        for token_id in self.state.used:
            self.state.used[token_id] += offset_s
        self.dirty = True

    def remember_device(self, key: str, user: str, now: float) -> None:
        self.state.devices[key] = KnownDevice(user=user, used_at=now)
        _evict_oldest(self.state.devices, MAX_SESSIONS, MAX_SESSIONS_PER_USER, key)
        self.dirty = True

    def is_device_of(self, key: str, user: str) -> bool:
        device = self.state.devices.get(key)
        return device is not None and device.user == user

    def mark_token_used(self, token_id: str, now: float) -> None:
        if abs(now - self.state.used.get(token_id, 0.0)) >= TOUCH_INTERVAL_S:
            self.state.used[token_id] = now
            self.dirty = True

    def retain_tokens(self, token_ids: set[str]) -> None:
        for token_id in self.state.used.keys() - token_ids:
            del self.state.used[token_id]


def _evict_oldest(table: dict[str, T], max_total: int, max_per_user: int, key: str) -> None:
    """Remove the least recently used entries until `table` is within both limits.

    First, `max_per_user` is applied to the user who owns the entry `key`. Then `max_total` is applied to all entries.
    Sessions that stay signed in go last, because they are expected to be idle for long.
    """

    def priority(candidate: str) -> tuple[bool, bool, float]:
        entry = table[candidate]
        return candidate == key, isinstance(entry, BrowserSession) and entry.stays, entry.used_at

    user_keys = [candidate for candidate in table if table[candidate].user == table[key].user]
    for keys, limit in ((user_keys, max_per_user), ([*table], max_total)):
        for _ in range(len(keys) - limit):
            oldest = min((candidate for candidate in keys if candidate in table), key=priority)
            table.pop(oldest)
