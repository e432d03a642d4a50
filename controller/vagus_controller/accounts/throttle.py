"""Limits the rate of password guesses, without letting an attacker lock out known browsers.

A *bucket* holds a number of allowed sign-in attempts, and refills over time. Each attempt takes one from the bucket. A
successful attempt is put back.

A browser is *known* if it has the device cookie from an earlier sign-in as the same user. Each known browser has its
own bucket. Every other attempt uses two buckets: the bucket of the client's address, and the bucket of the account. The
account's bucket limits an attacker who guesses from many addresses.

An attacker who empties an account's bucket therefore blocks only new browsers. The browser that the user already uses
can still sign in.
"""

from __future__ import annotations

from typing import Final

ADDRESS_LIMIT: Final = (10.0, 30.0)
ACCOUNT_LIMIT: Final = (20.0, 30.0)
DEVICE_LIMIT: Final = (10.0, 30.0)
_MAX_BUCKETS: Final = 10_000


class TokenBuckets:
    """Keeps one token bucket for each key.

    A full bucket allows `burst` attempts. A bucket regains one attempt every `refill_s` seconds.
    """

    def __init__(self, burst: float, refill_s: float) -> None:
        self._burst = burst
        self._refill_s = refill_s
        # Maps each key to (attempts used, time of the last update), least recently used first.
        self._used: dict[str, tuple[float, float]] = {}

    def _level(self, key: str, now: float) -> float:
        used, at = self._used.get(key, (0.0, now))
        return max(0.0, used - (now - at) / self._refill_s)

    def wait_s(self, key: str, now: float) -> float:
        """Return the seconds until the next attempt is allowed, or 0 if it is allowed now."""
        return max(0.0, (self._level(key, now) + 1 - self._burst) * self._refill_s)

    def consume(self, key: str, now: float, count: float = 1.0) -> None:
        level = self._level(key, now) + count
        self._used.pop(key, None)
        if level > 0:
            self._used[key] = (level, now)
        while len(self._used) > _MAX_BUCKETS:
            del self._used[next(iter(self._used))]

    def refund(self, key: str, now: float) -> None:
        self.consume(key, now, -1.0)


class SignInThrottle:
    def __init__(self) -> None:
        self._addresses = TokenBuckets(*ADDRESS_LIMIT)
        self._accounts = TokenBuckets(*ACCOUNT_LIMIT)
        self._devices = TokenBuckets(*DEVICE_LIMIT)

    def _buckets(self, account: str, address: str, device: str) -> list[tuple[TokenBuckets, str]]:
        if device:
            return [(self._devices, device)]
        return [(self._addresses, address), (self._accounts, account)]

    def count_attempt(self, account: str, address: str, device: str, now: float) -> float:
        """Count a sign-in attempt and return 0 if it is allowed; otherwise return the seconds to wait.

        `device` is "" unless the browser is a known device.
        """
        buckets = self._buckets(account, address, device)
        wait = max(bucket.wait_s(key, now) for bucket, key in buckets)
        if wait == 0:
            for bucket, key in buckets:
                bucket.consume(key, now)
        return wait

    def refund_attempt(self, account: str, address: str, device: str, now: float) -> None:
        """Refund the attempt that `count_attempt` counted with the same arguments, because the password was correct."""
        for bucket, key in self._buckets(account, address, device):
            bucket.refund(key, now)


class FailedSignIns:
    """Summarises failed sign-ins, so that password guessing cannot flood the ledger (the audit log).

    The first failure is recorded at once. After that, at most one entry is recorded each minute. Each entry states the
    number of failures since the previous entry.
    """

    _REPORT_INTERVAL_S: Final = 60.0

    def __init__(self) -> None:
        self._count = 0
        self._reported_at = float("-inf")

    def add(self, account: str, address: str, now: float) -> str:
        """Count a failed sign-in. Return the text for a ledger entry, or "" if none is due yet."""
        self._count += 1
        if now - self._reported_at < self._REPORT_INTERVAL_S:
            return ""
        last = f"as {account} from {address}"
        summary = (
            f"failed {last}"
            if self._count == 1
            else f"{self._count} failed since the previous entry, most recently {last}"
        )
        self._count, self._reported_at = 0, now
        return summary
