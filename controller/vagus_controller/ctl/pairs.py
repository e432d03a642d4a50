"""Renders `vagusctl links`, and the sentences about pairs that other commands share."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

from rich.console import Console

from vagus_controller.ctl.prose import NO_ACTION, explain, heading, hint, print_wrapped, verb
from vagus_controller.ctl.site_summary import MAX_ROWS, should_shorten
from vagus_controller.ctl.tables import NO_PAIRS, print_copies, print_links, print_verdicts
from vagus_controller.models.phrases import count, join_and, join_names, path_name
from vagus_controller.models.records import Severity, rank
from vagus_controller.models.views import PairView

# The most kinds of problem that are described in sentences. The table below them lists the pairs.
_MAX_PROBLEMS: Final = 5


def print_pairs(console: Console, pairs: Sequence[PairView], *, verbose: bool = False, every: bool = False) -> None:
    """Print the pairs. In a large fleet, only the worst ones are listed, unless `every` is set."""
    if not pairs:
        print_wrapped(console, NO_PAIRS)
        return
    if len(pairs) == 1:
        print_pair(console, pairs[0])
    elif troubled(pairs):
        print_wrapped(console, _describe_paths(pairs))
        console.print()
        print_problems(console, pairs)
    else:
        explain(console, _describe_paths(pairs), Severity.OK, NO_ACTION)
    is_short = not every and should_shorten(console, len({node for pair in pairs for node in pair.nodes}))
    listed = troubled(pairs)[:MAX_ROWS] if is_short else worst_first(pairs)
    if listed:
        console.print()
        print_links(console, listed)
    with_copies = [pair for pair in pairs if len(pair.paths) > 1]
    if any(pair.copies for pair in with_copies):
        console.print()
        print_copies(console, with_copies)
    if verbose:
        print_link_evidence(console, pairs)
    if is_short:
        rest = count(len(pairs) - len(listed), "other pair" if listed else "pair")
        hint(console, f"To list the {rest}, run `sudo vagusctl links --all`, or choose a site with --site SITE.")


def troubled(pairs: Sequence[PairView]) -> list[PairView]:
    return [pair for pair in worst_first(pairs) if pair.summary.state != "ok"]


def worst_first(pairs: Sequence[PairView]) -> list[PairView]:
    return sorted(pairs, key=lambda pair: (-rank(pair.severity), pair.summary.state == "ok"))


def print_pair(console: Console, pair: PairView, *extra: str) -> None:
    summary = pair.summary
    advice = summary.advice or NO_ACTION * (pair.severity is Severity.OK)
    explain(console, summary.text, pair.severity, advice, summary.next, *extra)


def print_problems(console: Console, pairs: Sequence[PairView]) -> None:
    """Describe the pairs that have a problem. Pairs with the same problem share one description."""
    groups: dict[tuple[str, str], list[PairView]] = {}
    for pair in troubled(pairs):
        summary = pair.summary
        groups.setdefault((summary.state, summary.brief), []).append(pair)
    problems = list(groups.values())
    for index, (first, *others) in enumerate(problems[:_MAX_PROBLEMS]):
        if index:
            console.print()
        names = join_names(pair.name for pair in others)
        print_pair(console, first, names and f"The same applies to {names}.")
    if hidden := sum(map(len, problems[_MAX_PROBLEMS:])):
        console.print()
        print_wrapped(console, f"{count(hidden, 'more pair')} {verb(hidden, 'has', 'have')} other problems.")


def print_link_evidence(console: Console, pairs: Sequence[PairView]) -> None:
    """Print why each link is not healthy or not proven, and why each pair last moved or is waiting."""
    paths = [path for pair in pairs for path in pair.paths]
    if verdicts := [path.verdict for path in paths if path.verdict.severity is not Severity.OK]:
        heading(console, "Findings")
        print_verdicts(console, verdicts)
    lines = [
        f"{path.verdict.subject} is not proven: {path.unproven}"
        for path in paths
        if path.unproven and path.verdict.severity is Severity.OK
    ]
    for pair in pairs:
        if pair.reason and pair.status in ("waiting", "recommended"):
            lines.append(f"{pair.name} is waiting to move: {pair.reason}")
        elif pair.reason and pair.origin != "default":
            lines.append(f"Reason for the last move of {pair.name}: {pair.reason}")
    if lines:
        console.print()
    for line in lines:
        print_wrapped(console, line, rest="  ")


def _describe_paths(pairs: Sequence[PairView]) -> str:
    """Say how many pairs use each path, and how many of them have a proven standby."""
    if all(path.verdict.state == "unknown" for pair in pairs for path in pair.paths):
        return f"The state of all {len(pairs)} pairs is unknown."
    total, used = len(pairs), Counter(pair.assigned for pair in _connected(pairs) if pair.assigned)
    parts = [f"{number} {verb(number, 'is', 'are')} on {path_name(path)}" for path, number in used.most_common()]
    if cut_off := sum(pair.counts_as_cut_off for pair in pairs):
        parts.append(f"{cut_off} {verb(cut_off, 'is', 'are')} cut off")
    if unreachable := sum(bool(pair.unreachable) for pair in pairs):
        parts.append(f"{unreachable} {verb(unreachable, 'has', 'have')} an unreachable node")
    if pathless := total - used.total() - cut_off - unreachable:
        parts.append(f"{pathless} {verb(pathless, 'has', 'have')} no path in common")
    where = f"Of {total} pairs, {join_and(parts)}."
    if len(used) == 1 and used.total() == total:
        where = f"All {total} pairs are on {path_name(next(iter(used)))}."
    return f"{where} {_describe_spare_paths(pairs)}"


def _connected(pairs: Sequence[PairView]) -> list[PairView]:
    return [pair for pair in pairs if not pair.cut_off and not pair.unreachable]


def _describe_spare_paths(pairs: Sequence[PairView]) -> str:
    connected = _connected(pairs)
    ready = [pair.name for pair in connected if any(path.proven and path.path != pair.assigned for path in pair.paths)]
    noun = "pair" if len(connected) == len(pairs) else "connected pair"
    if not ready:
        subject = "No pair has"
    elif len(ready) == 1:
        subject = f"Only {ready[0]} has"
    elif len(ready) == len(connected):
        subject = f"Every {noun} has"
    else:
        subject = f"{len(ready)} of the {len(connected)} {noun}s have"
    return f"{subject} more than one working path."
