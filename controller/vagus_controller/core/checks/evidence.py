"""Collects what the fleet knows about a failing check or an expiring certificate, apart from the result itself.

The notes only state facts, such as which checks lead to the same device. `core/incidents/service_causes.py` uses them.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final, NamedTuple

from vagus_faults.check_results import NO_ANSWER, TOGETHER_S
from vagus_protocol.messages import CheckFailure, Service

# After these failures, no request was made, so the URL's path and host name play no part.
_CLOSED_PORT: Final = (
    CheckFailure.REFUSED,
    CheckFailure.RESET,
    CheckFailure.EXPIRED_CERTIFICATE,
    CheckFailure.CHANGED_CERTIFICATE,
)
# Two checks of one certificate run at different moments, so its end differs by up to this many seconds between them.
_SAME_END_S: Final = 600.0


class FailedRun(NamedTuple):
    """The present failure of a check. `place` is the home of the `node` that runs it, and `host` the target's node."""

    name: str
    node: str
    place: str
    host: str
    port: int
    result: Service
    since: float

    @property
    def group(self) -> str:
        """The same text for all checks that fail at the same device, port or name server, or else ""."""
        failure, address = self.result.failure, self.result.address
        if failure == CheckFailure.NO_ADDRESS:
            return f"{self.place}:dns"
        if not address or failure not in (*NO_ANSWER, *_CLOSED_PORT):
            return ""
        device = self.host or f"{self.place} {address}"
        return device if failure in NO_ANSWER else f"{device} {self.port}"


class SeenCertificate(NamedTuple):
    name: str
    lifetime_s: float | None
    ends_at: float


def failing_together(run: FailedRun, runs: Iterable[FailedRun]) -> tuple[str, ...]:
    """Return the names of the checks of the run's group that began to fail with it, or () if there is no other."""
    group = run.group
    names = {each.name for each in runs if group and each.group == group and abs(each.since - run.since) <= TOGETHER_S}
    return _several(names)


def sharing(certificate: SeenCertificate, certificates: Iterable[SeenCertificate]) -> tuple[str, ...]:
    """Return the names of the checks whose certificates are valid for the same period, or () if there is no other."""
    same = (each for each in certificates if each.lifetime_s == certificate.lifetime_s)
    return _several({each.name for each in same if abs(each.ends_at - certificate.ends_at) <= _SAME_END_S})


def _several(names: Collection[str]) -> tuple[str, ...]:
    return tuple(sorted(names, key=str.casefold)) if len(names) > 1 else ()
