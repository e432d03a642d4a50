"""Count the notifications of ordinary fleets, or their words, in virtual time."""

from __future__ import annotations

import argparse
from pathlib import Path

import notification_counts
import notification_words
import table
from notification_counts import FLEETS


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench/incidents", description=__doc__)
    parser.add_argument("--fleet", choices=FLEETS, action="append", help="play only this fleet")
    parser.add_argument("--seed", type=int, default=1, help="decides when the faults happen")
    parser.add_argument("--words", action="store_true", help="count the words of each kind of notification instead")
    parser.add_argument("--show", action="store_true", help="print every notification")
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args()
    if options.words:
        figures = notification_words.measure(show=options.show)
    else:
        figures = {
            fleet: notification_counts.measure(fleet, options.seed, show=options.show)
            for fleet in options.fleet or FLEETS
        }
    table.write(options.json, figures)


if __name__ == "__main__":
    main()
