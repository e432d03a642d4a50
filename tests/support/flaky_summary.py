"""Lists the tests that failed in any round of scripts/find-flaky-tests."""

from __future__ import annotations

import json
import sys
from pathlib import Path


def list_failures(directory: Path) -> str:
    """Return each failed test with its seeds and errors. The directory has a results file named after each seed."""
    errors: dict[str, list[str]] = {}
    for file in sorted(directory.iterdir(), key=lambda file: int(file.name)):
        for line in file.read_text().splitlines():
            for tier in json.loads(line).values():
                for failure in tier["failures"]:
                    test, _, reason = failure.partition("\n")
                    errors.setdefault(test, []).append(f"    seed {file.name}: {reason.strip()}\n")
    return "".join(f"FAILED {test}\n{''.join(lines)}" for test, lines in sorted(errors.items()))


if __name__ == "__main__":
    sys.stdout.write(list_failures(Path(sys.argv[1])))
