"""Ends the join lines of a user who was removed or is now a viewer, because whoever holds a line can add machines.

The decision follows from the present accounts, so it also covers a change that was made on another controller, or
while this one was stopped.
"""

from __future__ import annotations

from vagus_controller.accounts.access import AccessManager
from vagus_controller.accounts.entries import user_key
from vagus_controller.accounts.model import Accounts
from vagus_controller.joining.joiner import Joiner
from vagus_controller.joining.registry import LINE_LIFETIME_S
from vagus_controller.joining.shared_joiner import SharedJoiner


def has_lost_rights(accounts: Accounts, who: str, created_at: float) -> bool:
    """Return whether the user who created a line at `created_at` may not add nodes now.

    `who` is the ledger's name for the creator: the username, followed by the token's name if a token was used.
    """
    name = who.partition(" ")[0]
    user = accounts.find_user(name)
    stamp = accounts.stamps.keys.get(user_key(name)) if accounts.stamps else None
    if stamp is not None and stamp.removed_ms and (user is None or user.made_at > created_at):
        return True
    return user is not None and user.role != "operator"


class FormerOperators:
    """`access` is None until the accounts are loaded."""

    def __init__(self, joiner: Joiner, shared: SharedJoiner) -> None:
        self._joiner = joiner
        self._shared = shared
        self._checked: Accounts | None = None
        self.access: AccessManager | None = None

    def tick(self) -> None:
        if self.access is not None and self.access.accounts is not self._checked:
            self._checked = self.access.accounts
            self._end_lines(self._checked)

    def before_join(self) -> None:
        if self.access is not None:
            self._end_lines(self.access.current_accounts())

    def _end_lines(self, accounts: Accounts) -> None:
        for line in self._shared.lines() if self._shared.is_loaded else ():
            if line.state == "valid" and has_lost_rights(accounts, line.who, line.created_at):
                self._shared.revoke(line.id, who="vagus")
        for entry in self._joiner.open_invitations():
            if entry.line and has_lost_rights(accounts, entry.who, entry.line.ends_at - LINE_LIFETIME_S):
                self._joiner.end_line(entry, f"{entry.who} is not an operator any more")
