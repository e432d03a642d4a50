"""Gives one process a wrong wall clock, with libfaketime."""

from __future__ import annotations

from pathlib import Path


def faketime_environment(clock: Path) -> dict[str, str]:
    """Return environment variables that offset the wall clock by the amount in the file `clock`.

    Monotonic clocks stay correct, as on a Raspberry Pi that booted with the wrong time.
    """
    [library] = Path("/usr/lib").glob("*/faketime/libfaketime.so.1")
    return {
        "LD_PRELOAD": str(library),
        "FAKETIME_TIMESTAMP_FILE": str(clock),
        "FAKETIME_NO_CACHE": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        # Disable this libfaketime workaround, because it makes threads spin while they wait for the GIL.
        "FAKETIME_FORCE_MONOTONIC_FIX": "0",
    }
