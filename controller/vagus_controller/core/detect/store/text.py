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
    FileFaultKind.ENDED_TOKEN: "refuses the API token {}",
    FileFaultKind.ENDING_TOKEN: "will soon refuse the API token {}",
}
REPLACE_TOKEN: Final = (
    "find the token with `sudo vagusctl tokens list`, give the program a new one from "
    "`sudo vagusctl tokens create NAME`, and revoke the old one"
)
TOKENS_RECOVERED: Final = "the warning about the API token has ended"


def ending_token(token_id: str, *, works: bool, is_renewable: bool) -> str:
    """Describe a token by its ID only, because viewers may not see other users' names or tokens."""
    state = "stops working within three days" if works else "has stopped working"
    renewal = ". Its creator can renew it by signing in with OpenID Connect" if is_renewable else ""
    return f"the API token {token_id}, which a program has used recently, {state}{renewal}"


def phrase(state: str, facts: Facts | None) -> str:
    """Return the words that follow the controller's name in a title."""
    names = facts.files if isinstance(facts, StoreFacts) else ()
    return _PHRASES.get(state, "cannot save its history").format(join_limited(names) if names else "a file")
