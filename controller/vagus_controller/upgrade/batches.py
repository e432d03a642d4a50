"""Decides which monitored nodes upgrade together, and when a release counts as bad."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from vagus_controller.upgrade.trial import NodeTrial, TrialResult

# The downloads of a batch share the controller's line.
MAX_BATCH: Final = 20
# A node that has been installing for this many seconds does not hold up the next batch.
_SLOW_INSTALL_S: Final = 600.0


def batch_order(names: Sequence[str], sites: Mapping[str, str], doubtful: Collection[str]) -> list[str]:
    """Take the sites in turn, so that one site's outage does not look like a bad release.

    The `doubtful` nodes come last, because a node that fails for its own reasons must not stop every rollout early.
    """
    taken: Counter[str] = Counter()
    turns = {}
    for name in names:
        turns[name] = taken[sites[name]]
        taken[sites[name]] += 1
    return sorted(names, key=lambda name: (name in doubtful, turns[name]))


def is_bad_release(healthy: int, unhealthy: int) -> bool:
    """One unhealthy node may have its own fault. Two count against the release, unless far more nodes are healthy."""
    return unhealthy >= 2 and 10 * unhealthy >= healthy


def must_stop(results: Counter[TrialResult]) -> bool:
    healthy = results[TrialResult.HEALTHY]
    others = results.total() - healthy
    return is_bad_release(healthy, results[TrialResult.UNHEALTHY]) or (others >= 3 and 2 * others >= healthy)


def has_turned_bad(results: Sequence[TrialResult]) -> bool:
    """Return whether the release has harmed half of a batch, however many nodes were healthy before."""
    harmed = sum(result in (TrialResult.UNHEALTHY, TrialResult.VANISHED) for result in results[-MAX_BATCH:])
    return 2 * harmed >= MAX_BATCH


def is_evidence(trial: NodeTrial, untouched: Collection[str], reporting: Collection[str]) -> bool:
    """Return whether a trial's result says anything about the release. The nodes in `untouched` have had no order."""
    if trial.result is TrialResult.HEALTHY:
        return True
    if trial.was_absent or (trial.result is TrialResult.FAILED and trial.was_faulty):
        return False
    # At closing time, nodes go off with and without the release.
    others = trial.reporting_before.intersection(untouched)
    gone = len(others.difference(reporting))
    return trial.result is not TrialResult.VANISHED or not gone or 4 * gone < len(others)


def batch_size(results: Counter[TrialResult], running: Sequence[NodeTrial], now: float) -> int:
    """Return how many further nodes may start now."""
    if any(now - trial.ordered_at < _SLOW_INSTALL_S for trial in running):
        return 0
    return max(min(2 * results[TrialResult.HEALTHY] or 1, MAX_BATCH) - len(running), 0)
