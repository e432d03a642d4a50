"""Ties the API tokens of OpenID users to their latest sign-in.

A provider does not report that it has removed a user. Only a sign-in shows that the user still exists, and with which
role. A token therefore lapses when the session from that sign-in would end, and the next sign-in renews it.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from msgspec.structs import replace

from vagus_controller.accounts.model import Accounts, Role, Token

# Seconds for which a token from release 0.9 keeps working after the upgrade, so that its owner can sign in.
GRACE_S: Final = 7 * 86_400


class OidcUser(NamedTuple):
    """The provider's answer at a sign-in. `subject` is its ID for the user. `role` is None for no access."""

    name: str
    subject: str
    role: Role | None

    def matches(self, name: str, subject: str) -> bool:
        """Return whether a token or session is this user's. Prefer the ID, because a name can change hands."""
        return subject == self.subject if subject and self.subject else name == self.name


def on_sign_in(accounts: Accounts, user: OidcUser, policy: str, lapses_at: float) -> Accounts:
    """Renew the user's tokens with the user's present role, or revoke them if the user has no role."""
    tokens = []
    for token in accounts.tokens:
        if token.origin != "oidc" or token.policy != policy or not user.matches(token.owner, token.subject):
            tokens.append(token)
        elif user.role is not None:
            tokens.append(replace(token, subject=user.subject, owner_role=user.role, lapses_at=lapses_at))
    return replace(accounts, tokens=tuple(tokens))


def is_unlimited(token: Token) -> bool:
    return token.origin == "oidc" and token.lapses_at is None


def limit(accounts: Accounts, lapses_at: float) -> Accounts:
    """Set the time at which the tokens from release 0.9 lapse."""
    tokens = (replace(token, lapses_at=lapses_at) if is_unlimited(token) else token for token in accounts.tokens)
    return replace(accounts, tokens=tuple(tokens))
