"""Decides whether the line to the internet is down in the controller's own home.

Ask `fleet.line.is_down`, or `Surroundings.is_line_down` in a check of a machine. Another home without its line cannot
report, so every node that reports while the line is down is behind that line.

Three indicators depend on the line: the servers of the owner's channels, DNS, and Tailscale's coordination server. Each
can also fail by itself, as when ntfy's VPS dies or a Pi-hole stops. So the line is down only if two indicators fail,
and nothing shows that it works. An indicator that still works shows that only once it has had time to notice a failure.
"""

from __future__ import annotations

import math
from enum import Enum, auto
from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple

from vagus_controller.core.fleet.homes import FleetNodes
from vagus_protocol.messages import CheckFailure, Report, Service


class LineIndicator(Enum):
    SERVERS = auto()
    DNS = auto()
    TAILSCALE = auto()


# Seconds for which an indicator can seem to work without the line. Resolvers cache a name for about five minutes, and
# tailscaled misses its server after two.
_LAG_S: Final = {LineIndicator.DNS: 330.0, LineIndicator.TAILSCALE: 180.0}
# The first indicator notices a dead line within this many seconds.
_NOTICED_WITHIN_S: Final = 150.0
# Seconds that another home gets to report after an indicator has failed, unless its reports are overdue before then.
_REPORTS_S: Final = 30.0
# Seconds between tests while a symptom lasts and the line seems to work. A result expires after two such periods.
_RETEST_S: Final = 60.0
# Seconds for which a request for a test stands. A controller without a channel cannot test.
_TEST_WITHIN_S: Final = 10.0
# Seconds that lookups, checks and tailscaled get to recover after the line is back.
_RECOVERY_S: Final = 60.0
# An outage's incident normally closes within this many seconds of the line's return.
_CLOSES_WITHIN_S: Final = 240.0
_CONNECTING: Final = ("NoState", "Starting")
_UNREACHED: Final = (CheckFailure.TIMEOUT, CheckFailure.NO_ROUTE, CheckFailure.NO_ADDRESS)
_LOCAL: Final = tuple(
    map(ip_network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "0.0.0.0/8", "fc00::/7"))
)


class LineTest(NamedTuple):
    """The result of connecting to the servers of the channels.

    `servers` is the number of machines that answered, or that were tried if none did. `resolves` says whether DNS still
    found their names, and is None if that was not tested.
    """

    is_online: bool
    at: float
    servers: int = 1
    resolves: bool | None = None


class OwnLine:
    """The state of the line as of the last `update`.

    `failing` holds the indicators that fail, and since when. `is_in_doubt` is true for the few minutes in which an
    indicator fails and the others cannot tell yet.
    """

    def __init__(self, fleet: FleetNodes) -> None:
        self.is_down = self.is_in_doubt = self.wants_test = False
        self.failing: dict[LineIndicator, float] = {}
        # When the first indicator noticed the latest outage.
        self.noticed_at = math.inf
        self._fleet = fleet
        self._test = LineTest(is_online=True, at=-math.inf)
        # The nodes whose latest report has a symptom, and when a new symptom last appeared.
        self._with_symptoms: set[str] = set()
        self._suspected_at = -math.inf
        self._health: dict[str, tuple[str, ...]] = {}
        # Whether the servers have failed in the present outage, and so are known to lie beyond the line.
        self._servers_need_line = False

    @property
    def down_since(self) -> float:
        """The earliest time at which the latest outage may have begun."""
        return self.noticed_at - _NOTICED_WITHIN_S

    def explains_failures(self, now: float) -> bool:
        """Return whether the line is down, or came back too recently for everything to have recovered."""
        return self.is_down or now - self._fleet.offline_at < _RECOVERY_S

    def holds_alerts(self, now: float) -> bool:
        """Return whether an undelivered alert about the outage should wait for the recovery that will replace it."""
        return now - self._fleet.offline_at < _CLOSES_WITHIN_S

    def has_worked_since(self, since: float, now: float) -> bool:
        """Return whether Tailscale still has its coordination server, long after it would have missed it."""
        if now - since < _LAG_S[LineIndicator.TAILSCALE] + _REPORTS_S or self._fleet.offline_at > since:
            return False
        return bool(_majority([_has_coordination(report) for report in self._fresh_reports(now)]))

    def observe(self, report: Report, now: float) -> None:
        # Tailscale warns when it has lost its relays, among other things.
        health = report.tailscale.health if report.tailscale is not None else ()
        if health != self._health.get(report.node, ()):
            self._health[report.node] = health
            self._suspected_at = now if health else self._suspected_at
        if report.dns is False or _has_coordination(report) is False or any(map(_is_unreached, report.services)):
            if report.node not in self._with_symptoms:
                self._with_symptoms.add(report.node)
                self.suspect(now)
        else:
            self._with_symptoms.discard(report.node)

    def suspect(self, now: float) -> None:
        """Ask for one test, because of a new fault that could be the line's."""
        self._suspected_at = now

    def on_test(self, test: LineTest) -> None:
        self._test = test
        if test.is_online:
            self._fleet.online_at = test.at

    def update(self, now: float) -> None:
        test = self._test if now - self._test.at < 2 * _RETEST_S else None
        has_symptoms = bool(self._with_symptoms) or (test is not None and not test.is_online)
        works = self._read_indicators(test, now) if has_symptoms else {}
        self.failing = {each: self.failing.get(each, now) for each, result in works.items() if result is False}
        is_possible = bool(self.failing) and not self._is_disproved(works, test, now)
        self.is_down = is_possible and _are_enough(works, test)
        is_recent = now - min(self.failing.values(), default=now) < _LAG_S[LineIndicator.TAILSCALE]
        self.is_in_doubt = is_possible and is_recent and not self.is_down and not works[LineIndicator.SERVERS]
        if self.is_down:
            if now - self._fleet.offline_at > _RECOVERY_S:
                recent = (at for at in self.failing.values() if now - at <= max(_LAG_S.values()))
                self.noticed_at = min(recent, default=now)
            self._fleet.offline_at = now
        self._servers_need_line = LineIndicator.SERVERS in self.failing if self.is_down else self._servers_need_line
        self._servers_need_line &= bool(self.failing)
        if has_symptoms and now - self._suspected_at >= _RETEST_S:
            self.suspect(now)
        is_due = self._test.at < self._suspected_at and now - self._suspected_at < _TEST_WITHIN_S
        self.wants_test = self.is_down or self.is_in_doubt or is_due

    def _fresh_reports(self, now: float) -> list[Report]:
        fleet = self._fleet
        return [state.report for state in fleet.nodes.values() if state.report and fleet.is_fresh(state, now)]

    def _read_indicators(self, test: LineTest | None, now: float) -> dict[LineIndicator, bool | None]:
        """Return whether each indicator works, or None if it is unknown."""
        reports = self._fresh_reports(now)
        self._with_symptoms.intersection_update(report.node for report in reports)
        has_failed_lookup = test is not None and test.resolves is False
        dns = _majority([report.dns for report in reports])
        return {
            LineIndicator.SERVERS: None if test is None else test.is_online,
            LineIndicator.DNS: False if has_failed_lookup else test.resolves if dns is None and test else dns,
            LineIndicator.TAILSCALE: _majority([_has_coordination(report) for report in reports]),
        }

    def _is_disproved(self, works: dict[LineIndicator, bool | None], test: LineTest | None, now: float) -> bool:
        # A single server that answers may be in this home, behind a public name.
        if test is not None and test.is_online and (test.servers > 1 or self._servers_need_line):
            return True
        failing_s = now - min(self.failing.values())
        if any(works[indicator] and failing_s >= lag_s for indicator, lag_s in _LAG_S.items()):
            return True
        fleet, latest = self._fleet, max(self.failing.values())
        if now - latest < _REPORTS_S:
            return fleet.homes.are_several({name for name, state in fleet.nodes.items() if fleet.is_fresh(state, now)})
        return fleet.homes.hears_outside(max(latest, now - _RETEST_S))


def _are_enough(works: dict[LineIndicator, bool | None], test: LineTest | None) -> bool:
    """Two servers count as two indicators. One is enough if nothing is known about DNS."""
    if test is not None and not test.is_online and (test.servers > 1 or works[LineIndicator.DNS] is None):
        return True
    return sum(result is False for result in works.values()) > 1


def _majority(results: list[bool | None]) -> bool | None:
    working, failing = results.count(True), results.count(False)
    return working >= failing if working or failing else None


def _has_coordination(report: Report) -> bool | None:
    if (status := report.tailscale) is None:
        return None
    if status.backend_state == "Running":
        return not status.offline
    return False if status.backend_state in _CONNECTING else None


def _is_unreached(check: Service) -> bool:
    """Return whether a check has failed as it would without the line."""
    return check.failure in _UNREACHED and not (check.peer or (check.address and is_local(check.address)))


def is_local(text: str) -> bool:
    """Return whether an address is on this machine, a LAN or the tailnet, or is no address at all."""
    try:
        address = ip_address(text)
    except ValueError:
        return True
    return address.is_loopback or address.is_link_local or any(address in network for network in _LOCAL)
