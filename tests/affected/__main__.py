"""Prints which tests the changes since a revision select and why, and writes their files for scripts/test."""

from __future__ import annotations

import argparse
import sys
import textwrap
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path

from affected.changes import GitError, changes_since, present_files
from affected.selection import Choice, Selector, load_table, tier_of

# The number of changed files to print for each subject.
_MAX_PATHS = 8


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--since", required=True)
    parser.add_argument("--tiers", nargs="+", required=True, help="the tiers that will run")
    parser.add_argument("--output", type=Path, required=True, help="gets the selected files of these tiers")
    options = parser.parse_args()
    root = Path(__file__).parents[2]
    try:
        changes, files = changes_since(root, options.since), present_files(root)
    except GitError as error:
        sys.stderr.write(f"--since: {error}\n")
        return 2
    if not changes:
        sys.stdout.write(f"--since {options.since}: no file has changed, so there is nothing to test.\n")
        return 0
    selector = Selector(root, files, load_table())
    choices = [selector.choose(change) for change in changes]
    selected = {test for choice in choices for test in choice.tests}
    running = {test for test in selected if tier_of(test) in options.tiers}
    lines = [f"Changes since {options.since}, and the number of test files that they select:"]
    lines += _describe_reasons(choices, running)
    lines += ["", "Selected:" if running else "Nothing is selected in these tiers."]
    lines += _describe_tests(running, selector.tests)
    if others := selected - running:
        lines += ["", f"Also affected, but not run. To run a tier's files: scripts/test --since {options.since} TIER"]
        lines += _describe_tests(others, selector.tests)
    sys.stdout.write("\n".join(lines) + "\n")
    options.output.write_text("".join(f"{test}\n" for test in sorted(running)))
    return 0


def _describe_reasons(choices: Sequence[Choice], running: set[str]) -> Iterator[str]:
    by_subject = defaultdict(list)
    for choice in choices:
        by_subject[choice.subject].append(choice)
    for subject, group in by_subject.items():
        tiers = [tier_of(test) for test in sorted(running.intersection(set().union(*(each.tests for each in group))))]
        counts = ", ".join(f"{tiers.count(tier)} in {tier}" for tier in dict.fromkeys(tiers))
        yield f"  {subject}: {counts or 'none'}"
        yield from (f"    {choice.change.path}" for choice in group[:_MAX_PATHS])
        if len(group) > _MAX_PATHS:
            yield f"    and {len(group) - _MAX_PATHS} more"


def _describe_tests(tests: Collection[str], all_tests: Sequence[str]) -> Iterator[str]:
    """Yield a paragraph for each tier. A folder stands for its files if all of them are in `tests`."""
    partial = {folder for test in all_tests if test not in tests for folder in _folders(test)}
    by_tier = defaultdict(list)
    for test in sorted(tests):
        shortest = next((folder for folder in _folders(test) if folder not in partial), test)
        by_tier[tier_of(test)].append(shortest.split("/", 2)[2] or "all files")
    for tier, names in by_tier.items():
        text = f"  {tier}: {' '.join(dict.fromkeys(names))}"
        yield textwrap.fill(text, 120, subsequent_indent="    ", break_long_words=False, break_on_hyphens=False)


def _folders(test: str) -> list[str]:
    """Return the folders that contain the test, beginning with its tier."""
    parts = test.split("/")
    return ["/".join(parts[:length]) + "/" for length in range(2, len(parts))]


if __name__ == "__main__":
    sys.exit(main())
