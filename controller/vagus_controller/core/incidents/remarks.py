"""The account's entries that need no incident, such as traffic that is still on the backup."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator

from vagus_controller.core.assessment.problem import ALERTING
from vagus_controller.core.detect.link.tailnet_text import connect_pair
from vagus_controller.core.detect.verdict import Verdict
from vagus_controller.core.failover.policy import FailoverPolicy
from vagus_controller.core.fleet import access, access_text, monitoring
from vagus_controller.core.fleet.fleet import Fleet, Pair
from vagus_controller.core.incidents import account_text as text
from vagus_controller.core.incidents.entries import Entry
from vagus_controller.models.records import FaultScope, Severity
from vagus_controller.models.views import FaultKind


def no_contact(observer: Verdict) -> Entry:
    title, whole, advice, _ = text.no_contact(observer)
    return Entry(
        kind="controller", severity=observer.severity, title=title, text=whole, advice=advice, began=observer.since
    )


def pause(pauses: Collection[tuple[str, str]], windows: Collection[tuple[str, str]]) -> Entry:
    """Each pause and maintenance window is a (scope, target) tuple."""
    return Entry(kind="pause", severity=Severity.INFO, **text.paused(pauses, windows)._asdict())


def of_fleet(fleet: Fleet, failover: FailoverPolicy, explained: set[Pair], now: float) -> Iterator[Entry]:
    """Yield the remarks about pairs and access rules. A fault says where vagus has moved the `explained` pairs."""
    links = failover.links
    if hidden := [pair for pair in links.hindered() if links.is_hidden(fleet, pair)]:
        names, advice = tuple(map("--".join, hidden)), connect_pair(fleet, hidden[0])
        yield _entry("single-path", text.hidden(hidden, advice), "pair", names, hidden)
    moved: dict[tuple[str, str, bool, bool], list[Pair]] = defaultdict(list)
    for pair, intent in failover.intents.items():
        is_news = intent.origin == "operator" or (intent.origin != "default" and pair not in explained)
        paths = fleet.paths_of(pair) if is_news else ()
        if paths and intent.path != paths[0] and pair not in hidden:
            works = failover.good_for_s(pair, paths[0], now) is not None
            moved[intent.path, paths[0], intent.origin == "operator", works].append(pair)
    for (path, primary, is_held, works), pairs in moved.items():
        for scope, targets, own in _places(fleet, pairs):
            wording = text.on_backup(
                text.place(scope, targets, own), path, primary, is_held=is_held, primary_works=works
            )
            yield _entry("move", wording, scope, targets, own, primary, min(failover.intents[p].since for p in own))
    single = [pair for pair in fleet.pairs() if len(fleet.paths_of(pair)) < 2]
    for scope, targets, own in _places(fleet, [pair for pair in single if not monitoring.covers_pair(fleet, pair)]):
        yield _entry("single-path", text.single_path(text.place(scope, targets, own)), scope, targets, own)
    for problem, reports in access.find_problems(fleet.nodes.values()).items():
        if problem.severity not in ALERTING:
            cause, detail, advice, label = access_text.describe(problem, reports)
            yield _entry("machine", text.Wording(cause, f"{cause}. {detail}", advice, label), "node", tuple(reports))


def _entry(
    kind: FaultKind,
    wording: text.Wording,
    scope: FaultScope,
    targets: tuple[str, ...],
    pairs: Collection[Pair] = (),
    path: str = "",
    began: float | None = None,
) -> Entry:
    return Entry(
        kind=kind,
        severity=Severity.INFO,
        scope=scope,
        targets=targets,
        nodes=targets if scope == "node" else (),
        path=path,
        pairs=len(pairs),
        began=began,
        affected=frozenset(pairs if kind == "move" else ()),
        **wording._asdict(),
    )


def _places(fleet: Fleet, pairs: list[Pair]) -> Iterator[tuple[FaultScope, tuple[str, ...], list[Pair]]]:
    """Name `pairs` briefly: as the fleet, or as the nodes that have no other pair, and the rest one by one."""
    if 1 < len(pairs) == len(fleet.pairs()):
        yield "fleet", (), pairs
        return
    given, ends = set(pairs), sorted({node for pair in pairs for node in pair})
    nodes = tuple(
        node for node in ends if len(own := [*filter(fleet.has, fleet.pairs_of(node))]) > 1 and given.issuperset(own)
    )
    rest = sorted(pair for pair in pairs if {*pair}.isdisjoint(nodes))
    if nodes:
        yield "node", nodes, sorted(given.difference(rest))
    if rest:
        yield "pair", tuple(map("--".join, rest)), rest
