"""A polling helper that lets benchmarks wait for a condition in the lab."""

from __future__ import annotations

import time
from collections.abc import Callable


def until(ready: Callable[[], bool], description: str, within_s: float) -> None:
    """Poll until `ready()` is true, or raise TimeoutError after `within_s` seconds.

    An OSError counts as "not yet", because the controller may be temporarily unreachable.
    """
    deadline = time.monotonic() + within_s
    while time.monotonic() < deadline:
        try:
            if ready():
                return
        except OSError:
            pass
        time.sleep(0.1)
    raise TimeoutError(f"timed out after {within_s:.0f} s waiting for: {description}")
