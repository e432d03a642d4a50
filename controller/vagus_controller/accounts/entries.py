"""Converts the accounts to and from the entries that controllers share (`storage/stamps.py`). Does no I/O."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

import msgspec
from msgspec.structs import replace

from vagus_controller.accounts.model import FIRST_USER, Accounts, Token, User
from vagus_controller.storage import stamps
from vagus_controller.storage.stamps import Entries, Entry, Stamp, Stamps, TableCopy, part
from vagus_protocol.schemas import prepared


def user_key(name: str) -> str:
    return f"user {name}"


def token_key(token: Token) -> str:
    return f"token {token.name} ({token.id})"


def creation_times(accounts: Accounts) -> set[float]:
    return {user.made_at for user in accounts.users} | {token.made_at for token in accounts.tokens}


def as_entries(accounts: Accounts) -> Entries:
    entries: Entries = {}
    for user in accounts.users:
        # A new hash of the same password is no change, and must not undo a new password from another controller.
        entries[user_key(user.name)] = {"password": part(user, user.serial), "role": part({"role": user.role})}
    for token in accounts.tokens:
        entry = entries[token_key(token)] = {"token": part(token, (token.digest, token.role, token.expires_at))}
        if token.owner_role is not None:
            entry["sign-in"] = part({name: getattr(token, name) for name in ("subject", "owner_role", "lapses_at")})
    return entries


def has_additions(before: Accounts, after: Accounts) -> bool:
    return not as_entries(after).keys() <= as_entries(before).keys()


def with_stamps(accounts: Accounts, now_ms: int) -> Accounts:
    """Stamp the changes since the last stamps. Accounts without stamps are those of a new controller."""
    known = accounts.stamps or infer(accounts, 0, has_first_password=True)
    return replace(accounts, stamps=stamps.restamp(known, as_entries(accounts), now_ms))


def infer(accounts: Accounts, written_ms: int, *, has_first_password: bool) -> Stamps:
    """Return stamps for accounts that have none. `written_ms` is when release 0.9 wrote them, or 0."""
    made = {user_key(user.name): user.made_at for user in accounts.users}
    made |= {token_key(token): token.made_at for token in accounts.tokens}
    keys = {}
    for key, marks in stamps.marks(as_entries(accounts)).items():
        at = int(made[key] * 1000)
        # Every new controller creates this user. That must undo nothing, and the oldest controller's password stays.
        if key == user_key(FIRST_USER) and has_first_password:
            at = -at
        keys[key] = Stamp(
            added_ms=max(at, 0), parts={name: (at, each) for name, each in marks.items()}, is_inferred=True
        )
    latest_ms = max((stamp.added_ms for stamp in keys.values()), default=0)
    return Stamps(keys=keys, unrecorded_ms=written_ms and max(written_ms, latest_ms))


def as_copy(accounts: Accounts) -> TableCopy:
    return TableCopy(stamps=with_stamps(accounts, 0).stamps or Stamps(), entries=as_entries(accounts))


def shared_copy(accounts: Accounts, own_users: Collection[str]) -> TableCopy:
    return _with_only_roles(as_copy(accounts), {user_key(name): 0 for name in own_users})


def _with_only_roles(copy: TableCopy, added_ms: Mapping[str, int]) -> TableCopy:
    """Reduce the users in `added_ms` to their roles, so that a merge changes nothing else about them."""
    rest = copy.without(set(added_ms))
    for key in added_ms.keys() & copy.entries.keys():
        if (role := copy.entries[key].get("role")) and (stamp := copy.stamps.keys.get(key)) and "role" in stamp.parts:
            rest.entries[key] = {"role": role}
            rest.stamps.keys[key] = Stamp(added_ms=added_ms[key], parts={"role": stamp.parts["role"]})
    return rest


def merge(accounts: Accounts, remote: TableCopy, own_users: Collection[str] = ()) -> tuple[Accounts, list[str]]:
    """Return the merged accounts, and the keys that were held back. Of `own_users`, only the role can change."""
    local = as_copy(accounts)
    own = {*map(user_key, own_users), *(key for key, entry in remote.entries.items() if entry.keys() == {"role"})}
    remote = _with_only_roles(remote, {key: local.stamps.keys.get(key, Stamp()).added_ms for key in own})
    theirs = {key: _decode(local.entries.get(key, {}) | entry) for key, entry in remote.entries.items()}
    remote = remote.without({key for key, each in theirs.items() if each is None})
    merged, held_back = stamps.merge(local, remote)
    decoded = {key: _decode(entry) for key, entry in merged.entries.items()}
    users = sorted((each for each in decoded.values() if isinstance(each, User)), key=lambda user: user.name)
    tokens = (each for each in decoded.values() if isinstance(each, Token) and not _is_orphan(each, merged.stamps))
    return with_stamps(replace(accounts, users=tuple(users), tokens=tuple(tokens), stamps=merged.stamps), 0), held_back


def _is_orphan(token: Token, known: Stamps) -> bool:
    """Return whether the token's owner was removed on a controller that did not know the token yet."""
    owner = known.keys.get(user_key(token.owner))
    if token.origin != "password" or owner is None or not owner.removed_ms:
        return False
    return not owner.parts or known.keys[token_key(token)].added_ms <= owner.removed_ms


def _decode(entry: Entry) -> User | Token | None:
    """Return None for an entry that this release does not understand."""
    fields: dict[str, Any] = {}
    try:
        for name in ("password", "token", "role", "sign-in"):
            fields |= msgspec.convert(entry[name].value, prepared(dict[str, Any])) if name in entry else {}
        if "token" in entry:
            return msgspec.convert(fields, prepared(Token))
        return msgspec.convert(fields, prepared(User))
    except msgspec.ValidationError:
        return None
