"""Gives each link the probe interval that the rules in `pace.py` and the budget allow."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from math import inf

from vagus_agent.config import IDLE_INTERVAL_S, Config
from vagus_agent.links import pace, sleep
from vagus_agent.links.budget import ProbeBudget
from vagus_agent.links.link import DEGRADED, DOWN, SUSPECT, LinkMonitor
from vagus_agent.links.probed_peer import ProbedPeer
from vagus_agent.links.sleepers import Sleepers


class IntervalTuner:
    def __init__(
        self, config: Config, peers: Mapping[str, ProbedPeer], budget: ProbeBudget, sleepers: Sleepers
    ) -> None:
        self._peers, self._budget, self._sleepers = peers, budget, sleepers
        self.reconfigure(config)
        self.set_groups(None, {}, (), ())

    def reconfigure(self, config: Config) -> None:
        self.settings = config.probe
        self.base = {path.name: path.idle_interval_s for path in config.paths}
        self._monitored = {peer.name for peer in config.peers if not pace.can_fail_over(config, peer)}

    def set_groups(
        self,
        watched: Collection[str] | None,
        carriers: Mapping[str, str],
        busy: Collection[str],
        protected: Collection[str],
    ) -> None:
        self._watched, self._carriers, self._busy, self._protected = watched, carriers, busy, protected

    def retune(self, link: LinkMonitor, now: float) -> bool:
        """Update the link's intervals, and return whether they have changed."""
        watched, quiet = self._watched, self.settings.quiet_interval_s
        busy, doubted = link.peer in self._busy, now - link.doubted_at < pace.IN_USE_S
        link.in_use = watched is None or link.peer in watched or busy or doubted
        interval = calm = plain = self.base[link.path]
        link.schedule.wants_s, link.losses.slight_loss = None, False
        link.survey.settings, link.survey.gap_s = self.settings, interval
        link.is_monitored = watched is not None and link.peer in self._monitored
        if watched is not None and link.peer in self._monitored:
            link.in_use = False
            link.has_traffic = busy or (link.has_traffic and link.is_failing(now))
            interval = calm = plain = self._monitored_interval(link, busy or link.peer in watched, now)
        elif watched is not None:
            carrier = self._peers[link.peer].links.get(self._carriers.get(link.peer, ""), link)
            plain = link.schedule.wants_s = self._interval(link, carrier, link.peer in watched, busy)
            if link.peer in watched and pace.is_busy_at_peer(carrier, self.base[carrier.path], quiet):
                plain = self._interval(link, carrier, watched=False, busy=True)
            # Fast probes are scheduled only where they speed up a failover. All others depend on the budget.
            stranded = self._has_only_dead_standbys(carrier)
            optional = stranded or link.peer in self._protected or (link is not carrier and carrier.state is DEGRADED)
            interval = calm = pace.protected_interval(plain, quiet) if optional else plain
            if plain < calm and (stranded or not (link.is_steady(now) and carrier.is_steady(now))):
                link.losses.slight_loss = not (stranded or link.is_troubled(now) or carrier.is_troubled(now))
                interval = min(self._measuring_interval(link, plain, now), calm)
        # A user who has asked for more probes wants to know of every idle pair's faults.
        may_sleep = watched is not None and quiet >= pace.LISTENS_FROM_S
        if has_traffic := busy or link.peer in (watched or ()):
            # The first packet has passed for slight traffic, which would keep the pair awake for longer.
            link.sleep.awake_until = -inf
        is_idle = may_sleep and not (has_traffic or doubted)
        self._sleepers.update(link, now, is_idle=is_idle)
        if link.sleep.asleep:
            interval = calm = sleep.CHECK_S
        elif may_sleep and quiet == pace.LISTENS_FROM_S and self._sleepers.is_witness(link) and link.state is not DOWN:
            witness_s = max(sleep.WITNESS_S, self.base[link.path])
            interval, calm, plain = min(interval, witness_s), min(calm, witness_s), min(plain, witness_s)
        link.schedule.calm_interval = calm
        if changed := interval != link.schedule.idle_interval or plain != link.schedule.plain_interval:
            link.retune(interval, self.settings, now, plain_interval=plain)
        return changed

    def is_cheap(self, link: LinkMonitor) -> bool:
        """Return False if the link's path is metered, or the user has asked for fewer probes on it."""
        return self.base[link.path] <= IDLE_INTERVAL_S

    def _monitored_interval(self, link: LinkMonitor, busy: bool, now: float) -> float:
        base, quiet = self.base[link.path], self.settings.quiet_interval_s
        if not link.carries:
            return pace.probe_interval(base, quiet, watched=False, carries=False, down=False)
        return pace.monitored_interval(base, quiet, busy=busy, down_s=now - link.since if link.state is DOWN else None)

    def _has_only_dead_standbys(self, carrier: LinkMonitor) -> bool:
        return {link.state for link in self._peers[carrier.peer].links.values() if link is not carrier} == {DOWN}

    def _measuring_interval(self, link: LinkMonitor, plain: float, now: float) -> float:
        """Return the probe interval for measuring an unsteady link, or `inf` if it may get no extra probes."""
        if self._peers[link.peer].delay.is_overloaded(now):
            link.losses.rationed_at = now
            return inf
        if link.state is SUSPECT:
            return plain
        running = link.schedule.idle_interval < link.schedule.calm_interval
        factor = self._budget.slowdown(now, slight=link.losses.slight_loss, running=running)
        if factor > 1:
            link.losses.rationed_at = now
        return factor * plain

    def _interval(self, link: LinkMonitor, carrier: LinkMonitor, watched: bool, busy: bool) -> float:
        # The controller moves a pair off a lossy path only if enough probes show that the standby is better.
        may_move = busy and carrier.state is DEGRADED and carrier.losses.is_heavy
        return pace.probe_interval(
            self.base[link.path],
            self.settings.quiet_interval_s,
            watched=watched,
            carries=carrier is link or may_move or (watched and pace.needs_comparison(link, carrier)),
            down=link.state is DOWN,
            busy=busy,
        )
