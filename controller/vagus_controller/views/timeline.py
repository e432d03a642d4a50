"""Groups events and ledger entries into a timeline with one entry per occurrence.

One failover leaves about nine rows per pair: each agent reports the link and its new route, and the controller records
its verdict, its decision and the result. Grouping takes two steps:

1. A pair's rows that follow each other closely form an episode. Its most important row (the lead) provides the text.
2. Episodes of different pairs are merged if they have the same kind of lead and begin at about the same time.

A loss of the broker and all its effects form one entry, and so does its return (see `timeline_contact`).

The timeline is computed from the stored rows on each request, so it also covers the history of older releases.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Hashable, Iterable, Sequence
from typing import Final

from vagus_controller.models.check_subjects import name_in
from vagus_controller.models.labels import node_label
from vagus_controller.models.phrases import pair_name, sentence
from vagus_controller.models.records import LedgerEntry, Severity
from vagus_controller.models.views import EventEntry, TimelineEntry
from vagus_controller.views import timeline_rows, timeline_text
from vagus_controller.views.timeline_contact import contact_changes

Row = EventEntry | LedgerEntry

# A longer silence between a pair's rows ends an episode. Episodes that begin within this time can share an entry.
GAP_S: Final = 10.0
# No episode lasts longer than this, so that a flapping link does not become one endless entry.
MAX_EPISODE_S: Final = 30.0

_MOVES: Final = ("failover", "failback", "switchover", "adopt", "revert", "drill")
_WAITS: Final = ("hold", "recommend")
# The controller records an event of one of these kinds when a move or a drill ends.
_RESULTS: Final = ("failover", "drill")
_SYMPTOMS: Final = ("link", "steering", "reflex", "trial")
_WARNING_ACTIONS: Final = (*_WAITS, "refuse")


def build_timeline(
    events: Iterable[EventEntry], ledger: Iterable[LedgerEntry], nodes: Collection[str] = ()
) -> list[TimelineEntry]:
    """Return the timeline, newest first. Each row appears in exactly one entry.

    `nodes` are the fleet's node names, which keep their case at the start of a sentence.
    """
    events = sorted(events, key=_order)
    changes = contact_changes(events, GAP_S, MAX_EPISODE_S)
    entries = [_entry([*change.own, *change.effects], [[change.lead]], nodes) for change in changes]
    taken = {row.id for entry in entries for row in entry.events}
    rows: list[Row] = [*(row for row in events if row.id not in taken), *ledger]
    # Each group maps a pair to its episode.
    groups: list[dict[str, list[Row]]] = []
    newest: dict[Hashable, tuple[float, dict[str, list[Row]]]] = {}
    for episode in _episodes(sorted(rows, key=_order)):
        key, first = _merge_key(episode), episode[0]
        started, group = newest.get(key, (first.at, {}))
        if not group or first.at - started > GAP_S or _pair(first) in group:
            group = {}
            newest[key] = (first.at, group)
            groups.append(group)
        group[_pair(first)] = episode
    entries += [
        _entry([row for episode in group.values() for row in episode], list(map(_leads, group.values())), nodes)
        for group in groups
    ]
    return sorted(entries, key=lambda entry: min(map(_order, entry.ledger[:1] + entry.events[:1])), reverse=True)


def _order(row: Row) -> tuple[float, bool, int]:
    return row.at, isinstance(row, EventEntry), row.id


def _pair(row: Row) -> str:
    """Return the name of the pair that the row is about, or ""."""
    name = row.subject.partition("/")[0]
    return name if "--" in name else ""


def _is_move(row: Row) -> bool:
    return isinstance(row, LedgerEntry) and row.action in _MOVES


def _is_result(row: Row) -> bool:
    return isinstance(row, EventEntry) and row.source == "controller" and row.kind in _RESULTS


def _is_about_traffic(row: Row) -> bool:
    kind = row.action if isinstance(row, LedgerEntry) else row.kind
    return bool(_pair(row)) and kind in (*_MOVES, *_WAITS, *_SYMPTOMS)


def _episodes(rows: Sequence[Row]) -> list[list[Row]]:
    """Split rows into episodes, in the order of their first rows. An episode has at most one move."""
    episodes: list[list[Row]] = []
    current: dict[str, list[Row]] = {}
    last_moved: list[Row] = []
    repeats = _repeated_outages(rows)
    for row in rows:
        if _is_plan_done(row) and last_moved and row.at - last_moved[0].at <= MAX_EPISODE_S:
            last_moved.append(row)
            continue
        if not _is_about_traffic(row):
            episodes.append([row])
            continue
        episode = current.get(_pair(row))
        if episode is None or not _continues(episode, row, repeats):
            episode = current[_pair(row)] = []
            episodes.append(episode)
        episode.append(row)
        if _is_result(row):
            last_moved = episode
    return episodes


def _repeated_outages(rows: Iterable[Row]) -> set[int]:
    """Return the IDs of the verdicts that only diagnose a link differently while it stays down."""
    repeats: set[int] = set()
    is_down: dict[str, bool] = {}
    for row in rows:
        if isinstance(row, EventEntry) and _is_link_verdict(row):
            if row.severity is Severity.CRITICAL and is_down.get(row.subject):
                repeats.add(row.id)
            is_down[row.subject] = row.severity is Severity.CRITICAL
    return repeats


def _is_plan_done(row: Row) -> bool:
    """Return whether the row only records that all the moves of a plan have succeeded."""
    return isinstance(row, EventEntry) and _is_result(row) and not _pair(row) and row.severity is Severity.INFO


def _continues(episode: list[Row], row: Row, repeats: Container[int]) -> bool:
    if row.at - episode[0].at > MAX_EPISODE_S or (_is_bad_news(row) and all(map(_is_good_news, episode))):
        return False
    if _is_result(row):
        return not any(map(_is_result, episode))
    is_close = row.at - episode[-1].at <= GAP_S
    if isinstance(row, LedgerEntry):
        return is_close and not any(map(_is_move, episode))
    events = (each for each in reversed(episode) if isinstance(each, EventEntry) and each.id not in repeats)
    earlier = next((each for each in events if _is_same_link_report(each, row)), None)
    if earlier is None:
        return is_close
    # A closer diagnosis of a link that is down is the same occurrence, even if it comes later. Any other change, such
    # as a recovery, is news and gets its own entry.
    if row.severity is not Severity.CRITICAL:
        return False
    return earlier.severity is Severity.CRITICAL or (is_close and earlier.severity is not Severity.OK)


def _is_bad_news(row: Row) -> bool:
    if isinstance(row, LedgerEntry):
        return row.action in ("failover", "adopt")
    return row.kind in ("link", "reflex") and row.severity is not Severity.OK


def _is_good_news(row: Row) -> bool:
    return isinstance(row, EventEntry) and row.severity is Severity.OK


def _is_same_link_report(earlier: EventEntry, row: EventEntry) -> bool:
    """Return whether both events are the controller's verdicts on the same link."""
    return earlier.subject == row.subject and _is_link_verdict(earlier) and _is_link_verdict(row)


def _is_link_verdict(row: Row) -> bool:
    return isinstance(row, EventEntry) and (row.source, row.kind) == ("controller", "link")


def _lead(episode: Sequence[Row]) -> Row:
    """Return the most important row: a move's result, a decision, the controller's verdict, or an agent's move."""
    if not _pair(episode[0]):
        return episode[0]
    last_verdicts = {row.subject: row for row in episode if _is_link_verdict(row)}
    recovered = {
        row.subject for row in last_verdicts.values() if isinstance(row, EventEntry) and row.severity is Severity.OK
    }

    def importance(row: Row) -> int:
        if not _pair(row) or (row.subject in recovered and row is not last_verdicts[row.subject]):
            return -2
        if isinstance(row, LedgerEntry):
            return 4
        if row.source == "controller":
            return 5 if _is_result(row) else 3 if row.severity is Severity.CRITICAL else 2
        return {"steering": -1, "link": 0}.get(row.kind, 1)

    return max(reversed(episode), key=importance)


def _leads(episode: Sequence[Row]) -> list[Row]:
    """Return the rows that provide the episode's text, starting with the most important one.

    If that row is about one path of a pair, the latest similar row about each of the pair's other paths follows.
    """
    lead = _lead(episode)
    if isinstance(lead, LedgerEntry) or lead.kind != "link":
        return [lead]
    others = {
        row.subject: row
        for row in episode
        if isinstance(row, EventEntry) and row.kind == "link" and _is_link_verdict(row) == _is_link_verdict(lead)
    }
    return [lead, *(row for row in others.values() if row.subject != lead.subject)]


def _merge_key(episode: Sequence[Row]) -> Hashable:
    """Return a key that is equal for the episodes that can share an entry."""
    lead = _lead(episode)
    if not _is_about_traffic(lead):
        return _key(lead)
    if isinstance(lead, LedgerEntry):
        return lead.action, lead.who, lead.reason
    if _is_result(lead):
        return lead.kind, lead.severity, lead.text
    paths = frozenset(
        (row.subject.partition("/")[2], row.severity) for row in _leads(episode) if isinstance(row, EventEntry)
    )
    return lead.kind, lead.source == "controller", paths


def _key(row: Row) -> str:
    return f"{'ledger' if isinstance(row, LedgerEntry) else 'event'}-{row.id}"


def _entry(rows: Sequence[Row], leads: Sequence[Sequence[Row]], nodes: Collection[str]) -> TimelineEntry:
    """Return the entry for `rows`. `leads` holds the rows that provide the text, in one list per episode."""
    rows = sorted(rows, key=_order)
    lead, pairs = leads[0][0], sorted({_pair(each[0]) for each in leads} - {""})
    ledger = tuple(row for row in rows if isinstance(row, LedgerEntry))
    who = next((row.who for row in ledger if row.who != "vagus"), "")
    subject = lead.subject if len(pairs) < 2 else _common_node(pairs) or "fleet"
    names = {*nodes, who, *(node for pair in pairs for node in pair.split("--"))}
    if isinstance(lead, EventEntry) and lead.kind == "liveness":
        names.add(lead.subject)
    if isinstance(lead, LedgerEntry):
        kind, severity = lead.action, Severity.WARNING if lead.action in _WARNING_ACTIONS else Severity.INFO
    else:
        kind = next((row.action for row in ledger if _is_move(row)), lead.kind)
        severity = timeline_rows.severity(lead)
    return TimelineEntry(
        key=_key(rows[0]),
        at=rows[0].at,
        kind=kind,
        subject=subject,
        title="etcd" if kind == "quorum" else _title(subject, pairs),
        text=_shared_text(leads, names),
        severity=severity,
        who=who,
        pairs=tuple(pairs),
        ledger=ledger,
        events=tuple(row for row in rows if isinstance(row, EventEntry)),
    )


def _common_node(pairs: Sequence[str]) -> str:
    return min(set.intersection(*(set(pair.split("--")) for pair in pairs)), default="")


def _title(subject: str, pairs: Sequence[str]) -> str:
    if not pairs:
        return name_in(subject) or node_label(subject)
    if len(pairs) == 1:
        return pair_name(pairs[0].split("--"))
    return f"{len(pairs)} pairs" if subject == "fleet" else pair_name((subject, f"{len(pairs)} peers"))


def _shared_text(leads: Sequence[Sequence[Row]], names: Container[str]) -> str:
    """Return one text for all of an entry's episodes.

    If links differ only in the reason for their state, the reason is left out. Any other difference makes the first
    episode an example.
    """
    texts = [_text(each, names) for each in leads]
    if len(set(texts)) == 1:
        return texts[0]
    links = [[row for row in each if isinstance(row, EventEntry) and row.kind == "link"] for each in leads]
    conditions = {timeline_text.conditions(rows) if rows else "" for rows in links}
    if len(conditions) == 1 and (shared := conditions.pop()):
        return sentence(shared)
    return timeline_text.example(texts[0], _pair(leads[0][0]))


def _text(leads: Sequence[Row], names: Container[str]) -> str:
    lead = leads[0]
    if isinstance(lead, LedgerEntry):
        return sentence(timeline_text.decision(lead), names)
    events = sorted((row for row in leads if isinstance(row, EventEntry)), key=lambda row: row.subject)
    return sentence(timeline_text.links(events, names) if len(events) > 1 else timeline_text.event(lead, names), names)
