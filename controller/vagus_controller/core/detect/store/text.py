"""Text about the controller's own disk and files."""

from __future__ import annotations

from typing import Final

from vagus_controller.core.detect.store.facts import FileFaultKind, StoreFacts
from vagus_controller.core.detect.verdict import Facts
from vagus_controller.models.phrases import join_limited

SAVED: Final = "its history is saved, and its files are intact"
CHECK_DISK: Final = "run `sudo dmesg` on the controller, because its disk may be failing"
_PHRASES: Final[dict[str, str]] = {
    FileFaultKind.UNREADABLE: "cannot read {}",
    FileFaultKind.MISSING: "has lost {}",
    FileFaultKind.LOST_DATA: "has lost data in {}",
    FileFaultKind.CHANGED: "has found a changed character in {}",
    FileFaultKind.REPAIRED: "has repaired damage to {}",
}


def phrase(state: str, facts: Facts | None) -> str:
    """Return the words that follow the controller's name in a title."""
    names = facts.files if isinstance(facts, StoreFacts) else ()
    return _PHRASES.get(state, "cannot save its history").format(join_limited(names) if names else "a file")
