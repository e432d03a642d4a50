"""Dates the accounts of release 0.9 from the ledger, which is the only record of its changes and removals.

That release kept each controller's accounts apart. With these times, their first merge keeps the later password and
role, and applies a removal that the owner made on only one controller.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from vagus_controller.accounts import entries
from vagus_controller.accounts.model import Accounts
from vagus_controller.models.records import LedgerEntry
from vagus_controller.storage.stamps import Stamp

ACTION: Final = "accounts"
# The first word of each reason that release 0.9 wrote. Its rows have no facts, and that release does not change.
_REMOVALS: Final = ("removed,", "revoked")
_CREATION: Final = "created"
_PARTS: Final = ("password", "role")


def with_ledger_times(accounts: Accounts, rows: Iterable[LedgerEntry]) -> Accounts:
    if accounts.has_ledger_times:
        return accounts
    known = entries.as_copy(accounts).stamps
    keys = dict(known.keys)
    # A row's subject names a token without its ID.
    subjects = {entries.user_key(user.name): [(entries.user_key(user.name), user.made_at)] for user in accounts.users}
    for token in accounts.tokens:
        subjects.setdefault(entries.token_name_key(token.name), []).append((entries.token_key(token), token.made_at))
    for row in sorted(rows, key=lambda row: row.id):
        word, at = row.reason.partition(" ")[0], int(row.at * 1000)
        if word in _REMOVALS and row.subject not in known.keys:
            keys[row.subject] = Stamp(removed_ms=at)
        for key, made_at in subjects.get(row.subject, ()):
            if row.at < made_at or not known.keys[key].is_inferred:
                continue
            if word == _CREATION:
                keys[key] = replace(keys[key], is_inferred=False)
            elif word in _PARTS:
                keys[key] = replace(keys[key], parts=keys[key].parts | {word: (at, keys[key].parts[word][1])})
    return replace(accounts, stamps=replace(known, keys=keys), has_ledger_times=True)
