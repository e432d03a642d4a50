"""Measure the length of the controller's notifications, in virtual time."""

from __future__ import annotations

import argparse
from pathlib import Path

import notification_words
import table


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench/incidents", description=__doc__)
    parser.add_argument("--words", action="store_true", help="count the words of notifications (the default)")
    parser.add_argument("--show", action="store_true", help="print every notification")
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args()
    table.write(options.json, notification_words.measure(show=options.show))


if __name__ == "__main__":
    main()
