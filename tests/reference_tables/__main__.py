"""The command line of `scripts/update-reference`."""

from __future__ import annotations

import argparse
import sys

from reference_tables.pages import outdated_pages
from reference_tables.table import MismatchError
from support.sources import REPOSITORY


def main() -> int:
    parser = argparse.ArgumentParser("scripts/update-reference", description="Rewrite the tables in docs/reference.")
    parser.add_argument("--check", action="store_true", help="change nothing, and fail if a page is out of date")
    check = parser.parse_args().check
    try:
        pages = outdated_pages()
    except MismatchError as error:
        sys.exit(str(error))
    for page, text in pages.items():
        if not check:
            page.write_text(text, encoding="utf-8")
        sys.stdout.write(f"{'Out of date' if check else 'Updated'}: {page.relative_to(REPOSITORY)}\n")
    return 1 if check and pages else 0


if __name__ == "__main__":
    sys.exit(main())
