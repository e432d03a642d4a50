"""Compares each notification with the true state of the fleet at the time it was sent. It does no I/O.

The judge reads what the owner reads: the severity, the title and the text. It uses none of the controller's code.
docs/contributing/long-checks.md lists the checks.

A statement counts as false only if it was false throughout the last `LAG_S` seconds. `_knowable_outages` leaves out
the outages that no controller could report. Not knowing never excuses a false statement, and a true statement fails
too if no report could have shown it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass
from itertools import combinations, groupby, takewhile
from typing import Final, NamedTuple

# The longest time that a change takes to reach a notification: 10 s until the next ping to a peer without an agent,
# 10 s until a calm agent reports, and 5 s to confirm the change and deliver the notification.
LAG_S: Final = 25.0
OUTAGE_S: Final = 150.0
# Seconds that a router gets to reconnect after a power cut. No notification can leave the home before then.
_ROUTER_S: Final = 900.0
# A minute, less the seconds that a node needs to reconnect and to prove its paths once its line is back.
LONGEST_BLIP_S: Final = 50.0
PATHS: Final = ("overlay", "backup")

_PATH_WORDS: Final = {"overlay": "tailscale|overlay|every path", "backup": "backup|every path"}
_REASSURANCE: Final = re.compile(r"no traffic is lost|not urgent", re.IGNORECASE)
_INTERRUPTION: Final = re.compile(r"is interrupted|no traffic gets through|cannot be reached", re.IGNORECASE)
_NO_TRAFFIC: Final = "no traffic gets through"
_BLAMED_PATH: Final = re.compile(r"(Tailscale|overlay|backup path|every path) (?:on|at|of) (?:site )?(\S+) is down")
# The links of a wider fault die one by one, so they must point to one node in this many states to justify its blame.
_LOOKALIKE_STATES: Final = 3
_UNCERTAIN: Final = re.compile(r"\b(whether|if|may)\b", re.IGNORECASE)
_QUORUM_LOST: Final = re.compile(r"has lost (its )?quorum|etcd accepts no writes", re.IGNORECASE)
_BLAMED_BROKER: Final = re.compile(r"lost its MQTT broker|MQTT broker is running")
_LOST_CONTACT, _LOST_INTERNET = "lost contact with the fleet", "controller lost its internet connection"
_UNREACHABLE: Final = re.compile(
    r"(?:(\d+) of \d+ nodes at (?:site )?)?((?:the home of |(?:\S+, )*\S+[^,] and )?\S+) (?:is|are) unreachable"
)
_AGE: Final = re.compile(r"(?:after|Open for) ([\d.]+) (s|min)\b")

Pair = tuple[str, str]


@dataclass(frozen=True, kw_only=True)
class TrueState:
    """The fleet at one moment. The two nodes of a pair are sorted."""

    at: float
    faults: tuple[str, ...] = ()
    # Nodes without power or without a network.
    unreachable: frozenset[str] = frozenset()
    # Nodes whose agent is not running, or has no way to the broker's machine.
    silent: frozenset[str] = frozenset()
    # Each (pair, path) that carries no packets in at least one direction.
    dead_links: frozenset[tuple[Pair, str]] = frozenset()
    # Pairs whose traffic does not arrive in at least one direction, over the routes that their kernels use.
    interrupted: frozenset[Pair] = frozenset()
    quorum_lost: bool = False
    controller_down: bool = False
    # The machine of the controller and the broker does not reach the internet.
    controller_offline: bool = False
    broker_down: bool = False
    # Each (node, path) that has a fault at the node itself. Without this knowledge, blame is not checked.
    culprits: frozenset[tuple[str, str]] | None = None

    @property
    def is_out_of_contact(self) -> bool:
        return self.broker_down or self.controller_offline

    def hears(self, nodes: Iterable[str]) -> bool:
        """Return whether the controller gets the reports of any of `nodes`."""
        return not (self.controller_down or self.broker_down or self.silent.issuperset(nodes))

    def at_fault(self, path: str) -> frozenset[str]:
        return self.unreachable | {node for node, broken in self.culprits or () if broken == path}

    def __str__(self) -> str:
        lists = {
            "faults": self.faults,
            "unreachable": self.unreachable,
            "silent": self.silent,
            "dead links": [f"{a}--{b}/{path}" for (a, b), path in self.dead_links],
            "interrupted": ["--".join(pair) for pair in self.interrupted],
        }
        names = ("quorum_lost", "controller_down", "controller_offline", "broker_down")
        flags = [name for name in names if getattr(self, name)]
        parts = [f"{name}: {' '.join(sorted(items))}" for name, items in lists.items() if items]
        return "; ".join(parts + flags) or "healthy"


class SentNotification(NamedTuple):
    """`incident` is 0 for a summary. `began` is the start that the incident's page shows, if it is known.

    A notification is not delivered if a newer one replaces it while the controller is offline.
    """

    at: float
    incident: int
    critical: bool
    title: str
    text: str
    began: float | None = None
    is_delivered: bool = True

    @property
    def closes(self) -> bool:
        """Whether it ends its incident, for any reason."""
        return self._outcome == "closed" or self._says_over

    @property
    def _outcome(self) -> str:
        return re.split("[ :]", re.sub(r"^\[\S+\] ", "", self.title))[0]

    @property
    def _says_over(self) -> bool:
        return self._outcome == "resolved" or bool(re.search("problem is over|fault has not returned", self.text))

    @property
    def resolves(self) -> bool:
        """Whether it says that the fault is gone, for good or for now."""
        return self._says_over or "The fault is gone for now" in self.text

    @property
    def is_alert(self) -> bool:
        return not (self.closes or self.resolves)

    @property
    def expects_repeats(self) -> bool:
        return "Repeats are reported only if they are worse" in self.text

    def lines(self, *labels: str) -> str:
        """Return the lines of the text that start with one of `labels`."""
        return "\n".join(line for line in self.text.splitlines() if line.startswith(labels))

    def __str__(self) -> str:
        return f"{'(not delivered) ' * (not self.is_delivered)}{self.title}\n{self.text}".replace("\n", "\n      ")


@dataclass(frozen=True)
class RunRecord:
    """`sites` maps each node to its site. `states` has an entry for about every second. Both lists are in order."""

    sites: Mapping[str, str]
    states: Sequence[TrueState]
    notifications: Sequence[SentNotification]
    etcd_members: tuple[str, ...] = ()
    broker_host: str = ""

    def between(self, start: float, end: float) -> list[TrueState]:
        return [state for state in self.states if start <= state.at <= end]

    def timeline(self) -> str:
        """Return the changes of the true state and the notifications, in order."""
        previous = ["", *map(str, self.states)]
        changes = [state for state, before in zip(self.states, previous, strict=False) if str(state) != before]
        lines = [(state.at, f"truth: {state}") for state in changes]
        lines += [(sent.at, f"sent (incident {sent.incident}): {sent}") for sent in self.notifications]
        return "\n".join(f"{at:5.0f} s {line}" for at, line in sorted(lines))


class FailedCheck(NamedTuple):
    """For a missed outage, `notification` is the latest one, if there is any."""

    check: str
    reason: str
    state: TrueState
    notification: SentNotification | None

    def __str__(self) -> str:
        sent = f"sent at {self.notification.at:.0f} s: {self.notification}" if self.notification else "nothing was sent"
        return f"{self.check} at {self.state.at:.0f} s: {self.reason}\n    truth: {self.state}\n    {sent}"


class _Subject(NamedTuple):
    """What a text is about. `nodes` and `named_pairs` appear in it, and `pairs` adds all pairs that they imply."""

    nodes: frozenset[str]
    named_pairs: frozenset[Pair]
    pairs: frozenset[Pair]
    paths: frozenset[str]
    etcd: bool
    controller: bool

    def own_pairs(self, state: TrueState) -> set[Pair]:
        """Leave out the pairs with an unreachable node that the text does not name, since it has its own incident."""
        return {pair for pair in self.pairs if (state.unreachable - self.nodes).isdisjoint(pair)} | self.named_pairs


def judge(record: RunRecord) -> list[FailedCheck]:
    failures = list(_missed_outages(record))
    quiet_until = _end_of_first_blip(record.states)
    for sent in (sent for sent in record.notifications if sent.is_delivered):
        recent = record.between(sent.at - LAG_S, sent.at) or [TrueState(at=sent.at)]
        for check, find in _STATEMENT_CHECKS.items():
            if reasons := set.intersection(*(set(find(record, sent, state)) for state in recent)):
                failures.append(FailedCheck(check, ", ".join(sorted(reasons)), recent[-1], sent))
        for check, find_unsupported in _EVIDENCE_CHECKS.items():
            if reasons := set(find_unsupported(record, sent)):
                failures.append(FailedCheck(check, ", ".join(sorted(reasons)), recent[-1], sent))
        if sent.at < quiet_until:
            failures.append(FailedCheck("noisy-blip", "nothing but a single blip has happened", recent[-1], sent))
    return sorted(failures, key=lambda failure: failure.state.at)


def _subject(text: str, sites: Mapping[str, str]) -> _Subject:
    text = text.lower()
    paths = frozenset(path for path, words in _PATH_WORDS.items() if re.search(words, text))
    node = rf"\b({'|'.join(map(re.escape, sites))})\b"
    places = re.sub(rf"the home of {node}", lambda match: sites[match[1]], text)
    for site in set(sites.values()):
        places = re.sub(rf"\b{re.escape(site)}\b", ", ".join(name for name in sites if sites[name] == site), places)
    group = re.compile(rf"{node} ↔ {node}|between (sites )?({node}, )*{node} and {node}(, {node}(?=,| is| has))*")
    named = {pair for match in group.finditer(places) for pair in _pairs_across(match[0], node)}
    nodes = frozenset(re.findall(node, group.sub("", places)))
    everywhere = bool(paths and not nodes and not named) or "across the fleet" in places
    implied = {pair for pair in combinations(sorted(sites), 2) if everywhere or nodes.intersection(pair)}
    return _Subject(nodes, frozenset(named), frozenset(named | implied), paths, "etcd" in text, "controller" in text)


def _pairs_across(phrase: str, node: str) -> list[Pair]:
    """Return the pairs in a phrase such as "x ↔ y" or "between x, y and z"."""
    left, right = (re.findall(node, side) for side in re.split(" and | ↔ ", phrase))
    return [(min(a, b), max(a, b)) for a in left for b in right]


# --- statements: each check yields the reasons why the notification is false in one state -----------------------------


def _false_reassurance(record: RunRecord, sent: SentNotification, state: TrueState) -> Iterator[str]:
    if _REASSURANCE.search(sent.text):
        subject = _subject(sent.title, record.sites)
        yield from (f"{a}--{b} is interrupted" for a, b in subject.own_pairs(state) & state.interrupted)
        if subject.etcd and state.quorum_lost:
            yield "etcd has no quorum"


def _false_critical(record: RunRecord, sent: SentNotification, state: TrueState) -> Iterator[str]:
    if sent.critical and sent.is_alert:
        subject = _subject(f"{sent.title}\n{sent.lines('Impact')}", record.sites)
        lost_contact = subject.controller and _has_lost_contact(record, state)
        # If the broker's machine is cut off, the controller cannot tell that from the loss of all other nodes.
        pairs = subject.pairs if state.is_out_of_contact else subject.own_pairs(state)
        if not (pairs & state.interrupted or (subject.etcd and state.quorum_lost) or lost_contact):
            yield "its subject has no outage"


def _false_quorum_loss(record: RunRecord, sent: SentNotification, state: TrueState) -> Iterator[str]:
    if _claims_lost_quorum(sent) and not state.quorum_lost:
        yield "etcd has quorum"


def _claims_lost_quorum(sent: SentNotification) -> bool:
    return any(_QUORUM_LOST.search(clause) for clause in _clauses(sent))


def _clauses(sent: SentNotification) -> list[str]:
    """Return what an alert states as a fact about the present."""
    text = f"{sent.title}\n{sent.lines('Impact', 'New', 'Details', 'Also')}" * sent.is_alert
    return [clause for clause in re.split(r"\n|\. |; |, and |, but ", text) if not _UNCERTAIN.search(clause)]


def _false_self_doubt(record: RunRecord, sent: SentNotification, state: TrueState) -> Iterator[str]:
    if sent.is_alert and _BLAMED_BROKER.search(str(sent)) and not state.broker_down:
        yield "the broker answers"
    if sent.is_alert and _LOST_INTERNET in sent.title and not state.controller_offline:
        yield "the controller is online"
    if sent.is_alert and _LOST_CONTACT in sent.title and not _may_doubt_itself(record, state):
        yield "the controller has its broker and the internet, and the reports point to the nodes"


def _may_doubt_itself(record: RunRecord, state: TrueState) -> bool:
    """Return whether the controller is cut off, or half of the nodes are silent in a way that no dark home explains."""
    silent_sites = {record.sites[node] for node in state.silent}
    far_nodes = {node for node, site in record.sites.items() if site != record.sites.get(record.broker_host)}
    is_unexplained = bool(state.silent - state.unreachable) or (len(silent_sites) > 1 and far_nodes <= state.silent)
    return state.is_out_of_contact or (is_unexplained and 2 * len(state.silent) >= len(record.sites))


def _false_interruption(record: RunRecord, sent: SentNotification, state: TrueState) -> Iterator[str]:
    for sentence in () if not sent.is_alert else (sent.title, *sent.lines("Impact").split(". ")):
        if _INTERRUPTION.search(sentence) and not _UNCERTAIN.search(sentence):
            subject = _subject(sentence, record.sites)
            yield from (f"{a}--{b} has traffic" for a, b in subject.named_pairs - state.interrupted)
            if state.interrupted.isdisjoint(subject.pairs or _subject(sent.title, record.sites).pairs):
                yield "all of that traffic flows"


def _understated_outage(record: RunRecord, sent: SentNotification, state: TrueState) -> Iterator[str]:
    if sent.is_alert and not sent.critical and _NO_TRAFFIC in sent.lines("Impact").lower():
        yield "a warning says that no traffic gets through"


def _false_failure(record: RunRecord, sent: SentNotification, state: TrueState) -> Iterator[str]:
    for clause, links in _links_called_down(record, sent):
        if links.isdisjoint(state.dead_links):
            yield f"all links of '{clause}' work"


def _links_called_down(record: RunRecord, sent: SentNotification) -> Iterator[tuple[str, set[tuple[Pair, str]]]]:
    for clause in _clauses(sent):
        if " is down" in clause and (subject := _subject(clause, record.sites)).paths:
            yield clause, {(pair, path) for pair in subject.pairs for path in subject.paths}


def _false_recovery(record: RunRecord, sent: SentNotification, state: TrueState) -> Iterator[str]:
    for claim in _recoveries(sent):
        subject = _subject(claim, record.sites)
        if subject.paths:
            yield from _unrecovered_links(record, sent, subject, state)
            continue
        yield from (f"{node} is unreachable" for node in subject.nodes & state.unreachable)
        yield from (f"{a}--{b} is interrupted" for a, b in subject.named_pairs & state.interrupted)
        if re.search("agent|reporting", claim + sent.lines("Reported as", "Problem")):
            yield from (f"{node} does not report" for node in subject.nodes & state.silent)
        if subject.etcd and state.quorum_lost:
            yield "etcd has no quorum"
        if subject.controller and state.broker_down:
            yield "the broker is down"


def _recoveries(sent: SentNotification) -> list[str]:
    listed = re.findall(r"\w+ between \S+ and \S+|\S+", sent.lines("Recovered"))
    return [sent.title] * (sent.resolves or (sent.closes and "has recovered" in sent.title)) + listed


def _unrecovered_links(record: RunRecord, sent: SentNotification, subject: _Subject, state: TrueState) -> Iterator[str]:
    """Yield the dead links that contradict a recovery.

    "Tailscale on x has recovered" can be true while one of x's links is dead for another reason. That link must have
    failed after the incident was first reported, or belong to another incident that the owner knows.
    """
    links = {(pair, path) for pair in subject.own_pairs(state) for path in subject.paths}
    if dead := links & state.dead_links:
        if dead != links or any(state.unreachable.intersection(pair) for pair, _ in dead):
            reported_at = next(other.at for other in record.notifications if other.incident == sent.incident)
            dead = dead.intersection(*(past.dead_links for past in record.between(reported_at - LAG_S, sent.at)))
        if dead != links:
            for other in _open_notifications(record, sent.at):
                known = _subject(other.title, record.sites)
                dead -= {(pair, path) for pair in known.pairs for path in known.paths or PATHS}
    yield from (f"{a}--{b}/{path} is dead" for (a, b), path in dead)


def _false_blame(record: RunRecord, sent: SentNotification, state: TrueState) -> Iterator[str]:
    if state.culprits is None or not sent.is_alert:
        return
    for words, place in _BLAMED_PATH.findall(sent.title):
        subject = _subject(f"{words} {place}", record.sites)
        if not any(_deserves_blame(record, subject.nodes, path, state.at) for path in subject.paths):
            yield f"nothing singles out {place}"
    for number, place in () if state.broker_down else _UNREACHABLE.findall(sent.title):
        nodes = _subject(place, record.sites).nodes
        away = {node for node in nodes if _looks_unreachable(record, node, state)}
        if len(away) < int(number or len(nodes)):
            yield f"not all of {place} is unreachable"
        elif state.controller_offline and away - state.unreachable and "controller" not in sent.text:
            yield f"{place} works, and the controller's own machine is offline"


def _looks_unreachable(record: RunRecord, node: str, state: TrueState) -> bool:
    links = _links_between({node}, record.sites.keys() - state.silent, PATHS)
    return node in state.unreachable or (node in state.silent and all(pair in state.interrupted for pair, _ in links))


def _links_between(nodes: Set[str], peers: Set[str], paths: Sequence[str]) -> set[tuple[Pair, str]]:
    return {((min(a, b), max(a, b)), path) for a in nodes for b in peers if a != b for path in paths}


def _deserves_blame(record: RunRecord, nodes: frozenset[str], path: str, at: float) -> bool:
    """Return whether `path` has a fault at `nodes`, or whether other faults look exactly like one.

    Earlier states count for as long as all of those links have stayed dead, because nobody could see a repair.
    """
    others, lookalikes = record.sites.keys() - nodes, 0
    for state in reversed(record.between(0.0, at)):
        if nodes & state.at_fault(path):
            return True
        if not _links_between(nodes, others - state.silent, [path]) <= state.dead_links:
            break
        witnesses = others - state.at_fault(path)
        dead_to = {peer for peer in witnesses if _links_between(nodes, {peer}, [path]) <= state.dead_links}
        lookalikes += not _links_between(dead_to, dead_to, [path]) <= state.dead_links
    return lookalikes >= _LOOKALIKE_STATES


_STATEMENT_CHECKS: Final = {
    "false-reassurance": _false_reassurance,
    "false-recovery": _false_recovery,
    "false-critical": _false_critical,
    "false-interruption": _false_interruption,
    "understated-outage": _understated_outage,
    "false-failure": _false_failure,
    "false-blame": _false_blame,
    "false-quorum-loss": _false_quorum_loss,
    "false-self-doubt": _false_self_doubt,
}

# --- evidence: each check yields the claims, true or not, that no report could have shown ----------------------------


def _was_seen(record: RunRecord, at: float, holds: Callable[[TrueState], bool], witnesses: Iterable[str]) -> bool:
    """Return whether one of `witnesses` could report the latest stretch of time in which something `holds`.

    That includes something that never held: the checks of statements deal with it.
    """
    stretches = (list(states) for is_true, states in groupby(reversed(record.between(0.0, at)), holds) if is_true)
    latest = next(stretches, [])
    return not latest or any(state.hears(witnesses) for state in latest)


def _unseen_failure(record: RunRecord, sent: SentNotification) -> Iterator[str]:
    for clause, links in _links_called_down(record, sent):
        if not any(_was_seen_dead(record, sent.at, link) for link in links) and any(
            links & state.dead_links for state in record.between(sent.at - LAG_S, sent.at)
        ):
            yield f"no reporting node could probe the links of '{clause}'"


def _was_seen_dead(record: RunRecord, at: float, link: tuple[Pair, str]) -> bool:
    def is_dead(state: TrueState) -> bool:
        return link in state.dead_links

    return any(map(is_dead, record.between(at - LAG_S, at))) and _was_seen(record, at, is_dead, link[0])


def _unseen_recovery(record: RunRecord, sent: SentNotification) -> Iterator[str]:
    for claim in _recoveries(sent):
        subject = _subject(claim, record.sites)
        failed = {link for state in record.between(0.0, sent.at) for link in state.dead_links}
        links = [link for link in failed if link[0] in subject.pairs and link[1] in subject.paths]
        seen = (_was_seen(record, sent.at, lambda s, link=link: link not in s.dead_links, link[0]) for link in links)
        if links and not any(seen):
            yield f"no reporting node could probe the links of '{claim}'"
        if subject.etcd and not _was_seen(record, sent.at, lambda state: not state.quorum_lost, record.etcd_members):
            yield "no member of etcd has reported since"


def _unseen_quorum_loss(record: RunRecord, sent: SentNotification) -> Iterator[str]:
    """A majority that vanishes together with its home may have lost only its line, and may still work on its LAN."""
    for site in set(record.sites.values()) if _claims_lost_quorum(sent) else ():
        members = {node for node in record.etcd_members if record.sites[node] == site}
        past = record.between(0.0, sent.at)[::-1]
        dark = list(takewhile(lambda state, members=members: members <= state.unreachable, past))
        if 2 * len(members) > len(record.etcd_members) and dark and not dark[0].controller_offline:
            # Members that failed one by one, shut down, or lost each other have left evidence.
            before = record.between(dark[-1].at - LAG_S, dark[-1].at - 0.1)
            were_apart = any(members.issuperset(pair) for state in before[-1:] for pair in state.interrupted)
            if not (were_apart or any(state.quorum_lost or members & state.silent for state in before)):
                yield f"the majority at {site} may still be together"


def _unsent_quote(record: RunRecord, sent: SentNotification) -> Iterator[str]:
    quote = sent.lines("Reported as").partition(": ")[2].removesuffix(".").lower()
    earlier = (each for each in record.notifications if each.is_delivered and each.at < sent.at and not each.closes)
    if quote and not any(quote in each.title.lower() for each in earlier):
        yield f"no alert has said '{quote}'"


def _early_start(record: RunRecord, sent: SentNotification) -> Iterator[str]:
    subject = _subject(f"{sent.title}\n{sent.lines('Reported as', 'Problem')}", record.sites)
    nodes = {node for pair in subject.pairs for node in pair}

    def has_trouble(state: TrueState) -> bool:
        if subject.etcd or not subject.pairs:
            return bool(state.faults or state.dead_links or state.interrupted)
        is_unseen = state.controller_down or state.is_out_of_contact or bool(nodes & state.silent)
        return is_unseen or any(pair in subject.pairs for pair in (*state.interrupted, *dict(state.dead_links)))

    if sent.began is not None and not any(map(has_trouble, record.between(sent.began - LAG_S, sent.began + LAG_S))):
        yield f"the incident begins at {sent.began:.0f} s, when all of that worked"
    for number, unit in _AGE.findall(f"{sent.title}\n{sent.lines('Open for')}"):
        # Minutes are rounded.
        age_s = float(number) * 60 - 30 if unit == "min" else float(number)
        if not any(map(has_trouble, record.between(0.0, sent.at - age_s + LAG_S))):
            yield f"all of that worked until less than {number} {unit} ago"


_EVIDENCE_CHECKS: Final = {
    "unseen-failure": _unseen_failure,
    "unseen-recovery": _unseen_recovery,
    "unseen-quorum-loss": _unseen_quorum_loss,
    "unsent-quote": _unsent_quote,
    "early-start": _early_start,
}
CHECKS: Final = (*_STATEMENT_CHECKS, *_EVIDENCE_CHECKS, "missed-outage", "noisy-blip")

# --- too few and too many notifications ------------------------------------------------------------------------------


def _open_notifications(record: RunRecord, at: float) -> list[SentNotification]:
    """Return the latest notification of each incident that the owner believes to be open."""
    latest: dict[int, SentNotification] = {}
    for sent in (sent for sent in record.notifications if sent.at <= at):
        if sent.incident:
            latest[sent.incident] = sent
        elif "reported earlier is resolved" in sent.text:
            latest = {number: other for number, other in latest.items() if f"Incident {number}:" in sent.text}
    return [sent for sent in latest.values() if not sent.closes]


def _has_lost_contact(record: RunRecord, state: TrueState) -> bool:
    return state.is_out_of_contact or 2 * len(state.silent) >= len(record.sites)


def _knowable_outages(record: RunRecord, state: TrueState) -> Iterator[tuple[str, ...]]:
    """Yield each outage as its kind and its nodes, if a running controller gets reports that show the outage."""
    if state.controller_down:
        return
    # A home that is the whole fleet works without its line.
    if state.broker_down or (state.controller_offline and state.interrupted and state.silent):
        yield ("broker",)
        return
    if len(state.silent) == len(record.sites):
        return
    yield from (("node", node) for node in state.unreachable)
    for pair in state.interrupted:
        if state.unreachable.isdisjoint(pair) and not state.silent.issuperset(pair):
            yield "pair", *pair
    # Members that do not report might have a quorum among themselves.
    if state.quorum_lost and 2 * len(state.silent.intersection(record.etcd_members)) < len(record.etcd_members):
        yield ("etcd",)


def _mentions(record: RunRecord, sent: SentNotification, outage: tuple[str, ...], state: TrueState) -> bool:
    subject = _subject(f"{sent.title}\n{sent.lines('Impact', 'New', 'Details', 'Also')}", record.sites)
    if subject.controller and _has_lost_contact(record, state):
        return True
    match outage:
        case ("broker",):
            # If the broker's machine is cut off, the controller sees that as the loss of the other nodes.
            return state.controller_offline and bool(subject.pairs & state.interrupted)
        case ("node", node):
            return node in subject.nodes
        case ("pair", a, b):
            return (a, b) in subject.pairs or bool(re.search(r"and \d+ more", sent.lines("Impact")))
    return outage == ("etcd",) and subject.etcd


def _is_usual_repeat(record: RunRecord, outage: tuple[str, ...], start: float, state: TrueState) -> bool:
    """Return whether the owner knows that this outage repeats, and it is not yet much longer than an earlier one."""
    announced = (sent for sent in _open_notifications(record, state.at) if sent.expects_repeats)
    if outage == ("etcd",) or not any(_mentions(record, sent, outage, state) for sent in announced):
        return False
    runs = groupby(record.between(0.0, start), lambda past: outage in _knowable_outages(record, past))
    spans = [[past.at for past in run] for is_outage, run in runs if is_outage]
    *earlier, current = spans
    return len(earlier) > 1 and state.at - current[0] < 2 * max(span[-1] - span[0] for span in earlier) + 2 * LAG_S


def _awaits_router(record: RunRecord, start: float, state: TrueState) -> bool:
    """Return whether the line has been down since the controller's machine booted, as while its router starts too."""
    before = record.between(start - LAG_S, start)
    has_booted = any(past.controller_down and record.broker_host in past.unreachable for past in before)
    return has_booted and not state.broker_down and state.at - start < _ROUTER_S


def _missed_outages(record: RunRecord) -> Iterator[FailedCheck]:
    """Find the outages without an open critical alert. That includes those whose alert was closed or downgraded."""
    since: dict[tuple[str, ...], float] = {}
    for state in record.states:
        alerts = [sent for sent in _open_notifications(record, state.at) if sent.critical and sent.is_alert]
        since = {
            outage: since.get(outage, state.at)
            for outage in _knowable_outages(record, state)
            if not any(_mentions(record, sent, outage, state) for sent in alerts)
        }
        overdue = {outage: start for outage, start in since.items() if state.at - start >= OUTAGE_S}
        if ("broker",) in overdue and _awaits_router(record, overdue["broker",], state):
            del overdue["broker",]
        if missed := sorted(
            each for each, start in overdue.items() if not _is_usual_repeat(record, each, start, state)
        ):
            since |= dict.fromkeys(missed, float("inf"))
            latest = next((sent for sent in reversed(record.notifications) if sent.at <= state.at), None)
            reason = f"no critical alert for {OUTAGE_S:.0f} s about {', '.join(map(' '.join, missed))}"
            yield FailedCheck("missed-outage", reason, state, latest)


def _end_of_first_blip(states: Sequence[TrueState]) -> float:
    """Return the time until which the fleet has had at most one blip. A repeated blip may send a warning."""
    faults: set[str] = set()
    troubled = [state for state in states if state.faults or state.dead_links]
    for state in troubled:
        faults.update(state.faults)
        if len(faults) > 1 or state.quorum_lost or state.at - troubled[0].at > LONGEST_BLIP_S:
            return state.at
    return float("inf")
