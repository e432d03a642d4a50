"""Decides when a pair should leave a path that still works, but is slow or lossy.

Such a problem is called an impairment. The pair leaves the path only after the impairment has lasted for the configured
time. Another path must also have been better for the same time.

Going through Tailscale's relay is an impairment if the pair had a direct connection on that path before. If the path
was always relayed, the relay counts as an impairment only when the pair has another path that is not relayed. The
controller never asks an operator to approve a move only because a path has always been relayed.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from vagus_controller import config
from vagus_controller.core.detect.link.detector import LinkDetector
from vagus_controller.core.detect.link.impairments import Impairment
from vagus_controller.core.detect.link.reading import Reading
from vagus_controller.core.detect.link.status import LinkStatus
from vagus_controller.core.detect.verdict import Hysteresis
from vagus_controller.core.fleet.fleet import Fleet, Pair

# A pair of etcd members waits at most this many election timeouts before it leaves a slow or lossy path.
_MAX_DWELL_ELECTIONS: Final = 10.0
# If two samples are more than this many seconds apart, the path's quality between them is unknown. Tracking then starts
# again from the new sample.
_MAX_STEP_S: Final = 60.0


@dataclass(slots=True, eq=False)
class _PathQuality:
    at: float = -math.inf
    reading: Reading | None = None
    # `kinds` lists the path's current problems, such as loss or delay. `trouble` becomes active when the problems
    # have lasted long enough to justify a move.
    kinds: tuple[Impairment, ...] = ()
    trouble: Hysteresis | None = None
    # `better` tracks whether this path has been better than the path `compared_to` by the configured margin.
    better: Hysteresis | None = None
    compared_to: str = ""

    def reset(self) -> None:
        self.reading, self.kinds, self.trouble, self.better = None, (), None, None


class QualityTracker:
    def __init__(self, settings: config.QualityConfig, links: LinkDetector) -> None:
        self._settings = settings
        self._links = links
        self._paths: dict[tuple[Pair, str], _PathQuality] = {}
        # The pairs that have a slow, lossy or relayed path now, even if the problem has only just begun.
        self.impaired_pairs: set[Pair] = set()

    def mode(self, members: bool) -> str:
        return self._settings.members if members else self._settings.mode

    def dwell_s(self, members: bool) -> float:
        settings = self._settings
        return min(settings.for_s, _MAX_DWELL_ELECTIONS * self._links.timers.election_s) if members else settings.for_s

    def observe(self, fleet: Fleet, pair: Pair, paths: Mapping[str, LinkStatus], current: str, members: bool) -> None:
        if self.mode(members) == "off":
            return
        for link in paths.values():
            self._sample(fleet, link, current, members)
        reference = self._paths[pair, current] if current in paths else None
        for path in paths:
            if path != current and reference is not None:
                self._compare(self._paths[pair, path], reference, current, self.dwell_s(members))
        if any(self._paths[pair, path].kinds for path in paths):
            self.impaired_pairs.add(pair)
        else:
            self.impaired_pairs.discard(pair)

    def prune(self, fleet: Fleet) -> None:
        """Forget the pairs and paths that have left the fleet."""
        gone = [key for key in self._paths if not fleet.has(key[0]) or key[1] not in fleet.paths_of(key[0])]
        for key in gone:
            self.impaired_pairs.discard(key[0])
            del self._paths[key]

    def reset(self, pair: Pair, paths: list[str]) -> None:
        """Forget how long the pair's paths have been impaired. Call this after an operator has moved the pair."""
        for path in paths:
            if (pair, path) in self._paths:
                self._paths[pair, path].reset()

    def is_better(self, pair: Pair, path: str, than: str) -> bool:
        """Return whether `path` is currently better than the path `than` by the configured margin."""
        reference, candidate = self._paths.get((pair, than)), self._paths.get((pair, path))
        return reference is not None and candidate is not None and self._is_better(candidate, reference)

    def troubles(self, pair: Pair, path: str) -> tuple[Impairment, ...]:
        """Return the path's impairments if they have lasted long enough to justify a move, else an empty tuple."""
        state = self._paths.get((pair, path))
        if state is None or state.trouble is None or not state.trouble.active:
            return ()
        return state.kinds

    def impairments(self, pair: Pair, path: str) -> tuple[Impairment, ...]:
        """Return the path's current problems, such as loss or delay, even if they have only just begun."""
        state = self._paths.get((pair, path))
        return () if state is None else state.kinds

    def loses_heavily(self, pair: Pair, path: str) -> bool:
        """Return whether the path's loss has lasted long enough to justify a move, and is at least `heavy_loss`."""
        if Impairment.LOSS not in self.troubles(pair, path):
            return False
        reading = self._paths[pair, path].reading
        return reading is not None and 0 < self._settings.heavy_loss <= reading.loss_60s

    def has_been_better(self, pair: Pair, path: str, than: str) -> bool:
        """Return whether `path` has been better than the path `than`, by the configured margin and for long enough."""
        candidate = self._paths.get((pair, path))
        lasted = (
            candidate is not None
            and candidate.compared_to == than
            and candidate.better is not None
            and candidate.better.active
        )
        return lasted and self.is_better(pair, path, than)

    # --- internals ---------------------------------------------------------------------------------------------------

    def _sample(self, fleet: Fleet, link: LinkStatus, current: str, members: bool) -> None:
        pair, path, figures = link.pair, link.path, link.figures
        state = self._paths.get((pair, path))
        if state is None:
            state = self._paths[pair, path] = _PathQuality()
        if figures.reading is None:
            state.reset()
        if figures.reading is None or figures.at <= state.at:
            return
        if state.trouble is None or figures.at - state.at > _MAX_STEP_S:
            state.reset()
            state.trouble = Hysteresis(0.0, 0.0)
        state.trouble.enter_s = state.trouble.leave_s = self.dwell_s(members)
        state.at, state.reading = figures.at, figures.reading
        state.kinds = tuple(
            kind
            for kind in figures.impairments
            if kind is not Impairment.RELAYED or self._relay_counts(fleet, pair, path, current, members)
        )
        state.trouble.update(bool(state.kinds), not state.kinds, figures.at)

    def _relay_counts(self, fleet: Fleet, pair: Pair, path: str, current: str, members: bool) -> bool:
        if not self._settings.relayed or fleet.rtt_baseline(pair, path).lost_direct:
            return self._settings.relayed
        # This link has always been relayed. The relay counts as an impairment only if the pair has a direct path as an
        # alternative. The alternative must be the path that the pair uses now, or a path that the pair may choose
        # without an operator's approval.
        others = fleet.paths_of(pair) if path == current and self.mode(members) == "auto" else [current]
        return any(
            fleet.rtt_baseline(pair, other).connection.transport != "relayed" for other in others if other != path
        )

    def _is_better(self, candidate: _PathQuality, reference: _PathQuality) -> bool:
        if (
            candidate.reading is None
            or reference.reading is None
            or any(kind not in reference.kinds for kind in candidate.kinds)
        ):
            return False
        return candidate.reading.better_than(reference.reading, self._settings.margin)

    def _compare(self, candidate: _PathQuality, reference: _PathQuality, current: str, dwell_s: float) -> None:
        if candidate.reading is None or reference.reading is None:
            candidate.better = None
            return
        if candidate.better is None or candidate.compared_to != current:
            candidate.better, candidate.compared_to = Hysteresis(dwell_s, 0.0), current
        better = self._is_better(candidate, reference)
        candidate.better.update(better, not better, max(candidate.at, reference.at))
