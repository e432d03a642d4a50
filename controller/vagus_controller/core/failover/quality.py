"""Decides when an impaired path is worth leaving.

The impairment must have lasted for a while, and another path must have been better for just as long.

Tailscale's relay counts as an impairment if the pair had a direct connection before. If it never had one, the relay
counts only compared with a path that is not relayed, and never leads to a request for approval.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Final

from vagus_controller import config
from vagus_controller.core.detect.link.detector import Links
from vagus_controller.core.detect.link.impairments import Impairment
from vagus_controller.core.detect.link.reading import Reading
from vagus_controller.core.detect.link.status import Judgement
from vagus_controller.core.detect.verdict import Hysteresis
from vagus_controller.core.fleet.fleet import Fleet, Pair

# The longest time, in election timeouts, that a link between etcd members must be impaired before its pair moves.
_ELECTIONS: Final = 10.0
# Samples that are further apart than this give no information about the time between them.
_MOST_STEP_S: Final = 60.0


class _Path:
    __slots__ = ("at", "better", "kinds", "reading", "than", "trouble")

    def __init__(self) -> None:
        self.at = -math.inf
        self.reading: Reading | None = None
        # `kinds` lists the path's current impairments, and `trouble` tracks whether they have lasted long enough.
        self.kinds: tuple[Impairment, ...] = ()
        self.trouble: Hysteresis | None = None
        # `better` tracks whether this path has been better by the margin than the path named in `than`.
        self.better: Hysteresis | None = None
        self.than = ""

    def forget(self) -> None:
        self.reading, self.kinds, self.trouble, self.better = None, (), None, None


class Quality:
    def __init__(self, settings: config.Quality, links: Links) -> None:
        self._settings = settings
        self._links = links
        self._paths: dict[tuple[Pair, str], _Path] = {}
        # The pairs that currently have an impaired path, however briefly.
        self.uneasy: set[Pair] = set()

    def mode(self, members: bool) -> str:
        return self._settings.members if members else self._settings.mode

    def dwell_s(self, members: bool) -> float:
        settings = self._settings
        return min(settings.for_s, _ELECTIONS * self._links.timers.election_s) if members else settings.for_s

    def observe(self, fleet: Fleet, pair: Pair, paths: Mapping[str, Judgement], current: str, members: bool) -> None:
        if self.mode(members) == "off":
            return
        for link in paths.values():
            self._sample(fleet, link, current, members)
        here = self._paths[pair, current] if current in paths else None
        for path in paths:
            if path != current and here is not None:
                self._compare(self._paths[pair, path], here, current, self.dwell_s(members))
        if any(self._paths[pair, path].kinds for path in paths):
            self.uneasy.add(pair)
        else:
            self.uneasy.discard(pair)

    def keep(self, fleet: Fleet) -> None:
        """Forget the pairs and paths that have left the fleet."""
        gone = [key for key in self._paths if not fleet.has(key[0]) or key[1] not in fleet.paths_of(key[0])]
        for key in gone:
            self.uneasy.discard(key[0])
            del self._paths[key]

    def begin_anew(self, pair: Pair, paths: list[str]) -> None:
        """Reset the paths' history after an operator's move, so that an impairment must last again before it counts."""
        for path in paths:
            if (pair, path) in self._paths:
                self._paths[pair, path].forget()

    def is_better(self, pair: Pair, path: str, than: str) -> bool:
        """Return whether `path` is currently better than the path `than` by the configured margin."""
        here, there = self._paths.get((pair, than)), self._paths.get((pair, path))
        return here is not None and there is not None and self._is_better(there, here)

    def troubles(self, pair: Pair, path: str) -> tuple[Impairment, ...]:
        """Return the path's impairments if they have lasted long enough to count, else an empty tuple."""
        known = self._paths.get((pair, path))
        if known is None or known.trouble is None or not known.trouble.active:
            return ()
        return known.kinds

    def unease(self, pair: Pair, path: str) -> tuple[Impairment, ...]:
        """Return the path's current impairments, however briefly they have lasted."""
        known = self._paths.get((pair, path))
        return () if known is None else known.kinds

    def has_been_better(self, pair: Pair, path: str, than: str) -> bool:
        """Return whether `path` has been better than the path `than` by the margin for long enough."""
        there = self._paths.get((pair, path))
        lasted = there is not None and there.than == than and there.better is not None and there.better.active
        return lasted and self.is_better(pair, path, than)

    # --- internals ---------------------------------------------------------------------------------------------------

    def _sample(self, fleet: Fleet, link: Judgement, current: str, members: bool) -> None:
        pair, path, figures = link.pair, link.path, link.figures
        memory = self._paths.get((pair, path))
        if memory is None:
            memory = self._paths[pair, path] = _Path()
        if figures.reading is None:
            memory.forget()
        if figures.reading is None or figures.at <= memory.at:
            return
        if memory.trouble is None or figures.at - memory.at > _MOST_STEP_S:
            memory.forget()
            memory.trouble = Hysteresis(0.0, 0.0)
        memory.trouble.enter_s = memory.trouble.leave_s = self.dwell_s(members)
        memory.at, memory.reading = figures.at, figures.reading
        memory.kinds = tuple(
            kind
            for kind in figures.impairments
            if kind is not Impairment.RELAYED or self._relay_counts(fleet, pair, path, current, members)
        )
        memory.trouble.update(bool(memory.kinds), not memory.kinds, figures.at)

    def _relay_counts(self, fleet: Fleet, pair: Pair, path: str, current: str, members: bool) -> bool:
        if not self._settings.relayed or fleet.trip(pair, path).lost_direct:
            return self._settings.relayed
        # The relay counts only if the pair uses a path that is not relayed, or may move to one without approval.
        others = fleet.paths_of(pair) if path == current and self.mode(members) == "auto" else [current]
        return any(fleet.trip(pair, other).connection.transport != "relayed" for other in others if other != path)

    def _is_better(self, there: _Path, here: _Path) -> bool:
        if there.reading is None or here.reading is None or any(kind not in here.kinds for kind in there.kinds):
            return False
        return there.reading.better_than(here.reading, self._settings.margin)

    def _compare(self, there: _Path, here: _Path, current: str, dwell_s: float) -> None:
        if there.reading is None or here.reading is None:
            there.better = None
            return
        if there.better is None or there.than != current:
            there.better, there.than = Hysteresis(dwell_s, 0.0), current
        better = self._is_better(there, here)
        there.better.update(better, not better, max(there.at, here.at))
