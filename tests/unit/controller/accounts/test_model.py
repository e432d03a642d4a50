"""Tests login throttling, session expiry and the rules for users and tokens, in virtual time."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from support import wording
from vagus_controller.accounts import model
from vagus_controller.accounts.model import Accounts, Role, Token, User
from vagus_controller.accounts.sessions import MAX_SESSIONS, MAX_SESSIONS_PER_USER, BrowserSession, SessionStore
from vagus_controller.accounts.throttle import (
    ACCOUNT_LIMIT,
    ADDRESS_LIMIT,
    DEVICE_LIMIT,
    FailedSignIns,
    SignInThrottle,
    TokenBuckets,
)
from vagus_controller.models.records import Refused

HOUR, DAY = 3600.0, 86_400.0


def user(name: str, role: Role = "operator", serial: str = "1") -> User:
    return User(name=name, role=role, password="$argon2id$…", serial=serial, made_at=0)


def token(name: str, owner: str = "ines", role: Role = "viewer", expires_at: float | None = None) -> Token:
    return Token(
        id=f"{owner}-{name}",
        name=name,
        role=role,
        owner=owner,
        origin="password",
        digest="",
        made_at=0,
        expires_at=expires_at,
    )


def session(name: str = "ines", at: float = 0.0) -> BrowserSession:
    return BrowserSession(user=name, origin="password", under="1", role="operator", made_at=at, used_at=at)


# --- password guessing -----------------------------------------------------------------------------------------------


def count_allowed_guesses(
    throttle: SignInThrottle, seconds: int, account: str = "ines", address: str = "a", device: str = ""
) -> int:
    """Try one wrong password per second for `seconds`, and return how many attempts were allowed."""
    return sum(throttle.count_attempt(account, address, device, float(now)) == 0 for now in range(seconds))


def test_password_guesses_from_one_address_are_throttled() -> None:
    burst, refill_s = ADDRESS_LIMIT
    assert count_allowed_guesses(SignInThrottle(), 3600) == pytest.approx(burst + 3600 / refill_s, abs=1)


def test_guesses_for_one_account_from_many_addresses_are_throttled() -> None:
    throttle, burst, refill_s = SignInThrottle(), *ACCOUNT_LIMIT
    allowed = sum(throttle.count_attempt("ines", f"address {now % 500}", "", float(now)) == 0 for now in range(3600))
    assert allowed == pytest.approx(burst + 3600 / refill_s, abs=1)


def test_one_address_is_throttled_across_all_accounts() -> None:
    throttle, burst, refill_s = SignInThrottle(), *ADDRESS_LIMIT
    allowed = sum(throttle.count_attempt(f"user {now}", "a", "", float(now)) == 0 for now in range(3600))
    assert allowed == pytest.approx(burst + 3600 / refill_s, abs=1)


def test_password_attack_does_not_lock_out_a_known_browser() -> None:
    throttle = SignInThrottle()
    for now in range(1000):
        throttle.count_attempt("ines", "the office", "", float(now))
        throttle.count_attempt("ines", f"address {now}", "", float(now))
    assert throttle.count_attempt("ines", "elsewhere", "", 1000.0) > 0
    assert throttle.count_attempt("ines", "the office", "her browser", 1000.0) == 0


def test_guesses_with_a_stolen_device_cookie_are_throttled() -> None:
    burst, refill_s = DEVICE_LIMIT
    assert count_allowed_guesses(SignInThrottle(), 3600, device="hers") == pytest.approx(burst + 3600 / refill_s, abs=1)


def test_successful_logins_are_never_throttled() -> None:
    throttle = SignInThrottle()
    for now in range(1000):
        assert throttle.count_attempt("ines", "a", "", now / 10) == 0
        throttle.refund_attempt("ines", "a", "", now / 10)


def test_successful_login_does_not_reset_the_limit_on_guessing_other_accounts() -> None:
    """An attacker with an account cannot reset the address's limit by signing in between guesses."""
    throttle, tried = SignInThrottle(), 0
    for now in range(3600):
        tried += throttle.count_attempt("ines", "a", "", float(now)) == 0
        if throttle.count_attempt("mallory", "a", "", float(now)) == 0:
            throttle.refund_attempt("mallory", "a", "", float(now))
    assert tried == pytest.approx(ADDRESS_LIMIT[0] + 3600 / ADDRESS_LIMIT[1], abs=1)


def test_login_attempts_are_counted_before_their_passwords_are_checked() -> None:
    """A thousand attempts arrive at once, before any of them has been checked."""
    throttle = SignInThrottle()
    assert sum(throttle.count_attempt("ines", "a", "", 0.0) == 0 for _ in range(1000)) == ADDRESS_LIMIT[0]


def test_throttle_returns_the_exact_time_to_wait() -> None:
    throttle = SignInThrottle()
    while (wait := throttle.count_attempt("ines", "a", "", 0.0)) == 0:
        pass
    assert throttle.count_attempt("ines", "a", "", wait - 0.01) > 0
    assert throttle.count_attempt("ines", "a", "", wait + 0.01) == 0


@given(st.lists(st.tuples(st.floats(0, 100), st.booleans()), max_size=60))
def test_token_bucket_never_gives_out_more_than_its_capacity_plus_the_refilled_tokens(
    steps: list[tuple[float, bool]],
) -> None:
    bucket, now, allowed = TokenBuckets(3, 10), 0.0, 0
    for elapsed_s, give_back in steps:
        now += elapsed_s
        if bucket.wait_s("k", now) == 0:
            bucket.consume("k", now)
            allowed += 1
            if give_back:
                bucket.refund("k", now)
                allowed -= 1
    assert allowed <= 3 + now / 10 + 1e-6


def test_login_throttle_uses_bounded_memory() -> None:
    bucket = TokenBuckets(3, 1e9)
    for number in range(30_000):
        bucket.consume(str(number), 0.0)
    assert len(bucket._used) == 10_000
    assert bucket.wait_s("29999", 0.0) == 0


def test_failed_logins_are_logged_as_one_summary_per_minute() -> None:
    failures = FailedSignIns()
    lines = [line for now in range(600) if (line := failures.add("ines", "10.0.0.5", float(now)))]
    assert lines[0] == "failed as ines from 10.0.0.5"
    assert lines[1] == "60 failed since the previous entry, most recently as ines from 10.0.0.5"
    assert len(lines) == 10


# --- sessions ------------------------------------------------------------------------------------------------------


def test_session_expires_when_idle_or_at_its_maximum_age() -> None:
    sessions = SessionStore(DAY, 7 * DAY)
    sessions.add("idle", session())
    sessions.add("used", session())
    at, alive = 0.0, 0.0
    while sessions.find("used", at) is not None:
        alive = at
        at += HOUR
    assert alive == 7 * DAY
    assert sessions.find("idle", DAY + 1) is None
    # An expired session stays expired even if the clock goes back.
    assert sessions.find("used", HOUR) is None


def test_session_survives_the_clock_going_back() -> None:
    sessions = SessionStore(DAY, 7 * DAY)
    sessions.add("a", session(at=1e9))
    assert sessions.find("a", 1000.0) is not None
    assert sessions.find("a", 1e9 + HOUR) is not None


def test_expired_sessions_are_removed() -> None:
    sessions = SessionStore(DAY, 7 * DAY)
    sessions.add("old", session())
    sessions.add("new", session(at=DAY))
    sessions.end_expired(DAY + HOUR)
    assert set(sessions.state.sessions) == {"new"}


def test_user_with_too_many_sessions_does_not_log_out_other_users() -> None:
    sessions = SessionStore(DAY, 7 * DAY)
    sessions.add("hers", session("ines"))
    sessions.remember_device("her browser", "ines", 0.0)
    for number in range(3 * MAX_SESSIONS):
        sessions.add(f"his {number}", session("mallory", 1.0 + number))
        sessions.remember_device(f"his {number}", "mallory", 1.0 + number)
    assert sessions.find("hers", HOUR) is not None
    assert sessions.is_device_of("her browser", "ines")
    assert not sessions.is_device_of("her browser", "mallory")
    assert sum(entry.user == "mallory" for entry in sessions.state.sessions.values()) == MAX_SESSIONS_PER_USER
    assert f"his {3 * MAX_SESSIONS - 1}" in sessions.state.sessions


def test_last_use_of_a_session_is_saved_at_most_once_a_minute() -> None:
    sessions = SessionStore(DAY, 7 * DAY)
    sessions.add("a", session())
    sessions.dirty = False
    sessions.find("a", 30.0)
    assert not sessions.dirty
    sessions.find("a", 61.0)
    assert sessions.dirty


# --- users and tokens ------------------------------------------------------------------------------------------------


def test_removing_a_user_deletes_the_users_tokens() -> None:
    accounts = model.add_user(Accounts(), user("ines"))
    accounts = model.add_user(accounts, user("bob", "viewer"))
    accounts = model.add_token(accounts, token("ci", "bob"), 0)
    accounts = model.add_token(accounts, token("ci", "ines"), 0)
    assert [item.name for item in accounts.users] == ["bob", "ines"]
    changed = model.change_user(accounts, "bob", role="operator", password="$new", serial="2")
    assert changed.require_user("bob") == User(name="bob", role="operator", password="$new", serial="2", made_at=0)
    assert model.describe_changes(accounts, changed) == [
        ("bob", "role changed to operator (was viewer)"),
        ("bob", wording.NEW_PASSWORD),
    ]
    remaining = model.remove_user(accounts, "bob")
    assert [item.owner for item in remaining.tokens] == ["ines"]
    assert model.describe_changes(accounts, remaining) == [("bob", f"removed, {wording.USER_REMOVED}")]
    assert model.describe_changes(remaining, accounts) == [("bob", "created as viewer")]


def test_last_operator_cannot_be_removed_or_demoted() -> None:
    accounts = model.add_user(model.add_user(Accounts(), user("ines")), user("bob", "viewer"))
    with pytest.raises(Refused, match="ines is the last operator"):
        model.remove_user(accounts, "ines")
    with pytest.raises(Refused, match="add another one first"):
        model.change_user(accounts, "ines", role="viewer")
    assert model.remove_user(accounts, "bob").require_user("ines")


@pytest.mark.parametrize("name", ["", "Ines", "-", "1a", "a b", "ines@example.org", "a" * 33, "ïnes", "a\n", "../a"])
def test_invalid_usernames_are_rejected(name: str) -> None:
    with pytest.raises(Refused, match="a username must be"):
        model.add_user(Accounts(), user(name))


@pytest.mark.parametrize(
    ("password", "expected"),
    [
        ("short", "10 to 200 characters"),
        ("x" * 201, "10 to 200 characters"),
        ("ababababababab", "too easy"),
        ("Operator-Two", ""),
        ("operator-ines", "too easy"),
        ("correct horse", ""),
    ],
)
def test_short_long_or_guessable_passwords_are_rejected(password: str, expected: str) -> None:
    error = model.password_error(password, "operator-ines")
    assert expected in error if expected else error == ""


def test_duplicate_user_and_token_names_are_rejected() -> None:
    accounts = model.add_token(model.add_user(Accounts(), user("ines")), token("ci", expires_at=100), 0)
    with pytest.raises(Refused, match="user ines already"):
        model.add_user(accounts, user("ines"))
    with pytest.raises(Refused, match="you already have a token named ci"):
        model.add_token(accounts, token("ci"), 99)
    # The name is free again once the first token has expired.
    assert len(model.add_token(accounts, token("ci"), 100).tokens) == 1
    with pytest.raises(KeyError):
        model.revoke_token(accounts, "another")


def test_expired_token_stays_listed_until_its_place_is_needed() -> None:
    old = (token("ci", "bob", expires_at=100), token("backup", expires_at=100))
    assert model.add_token(Accounts(tokens=old), token("ci", "ines"), 200).tokens[:2] == old
    others = tuple(token(f"t{number}") for number in range(model.MAX_TOKENS - 2))
    assert model.add_token(Accounts(tokens=others + old), token("new"), 200).tokens == (*others, old[1], token("new"))


def test_token_never_has_a_higher_role_than_its_owner() -> None:
    assert model.lower_role("operator", "viewer") == model.lower_role("viewer", "operator") == "viewer"
    assert model.lower_role("operator", "operator") == "operator"


def test_number_of_users_and_tokens_is_limited() -> None:
    accounts = Accounts(users=tuple(user(f"u{number}") for number in range(model.MAX_USERS)))
    with pytest.raises(Refused, match="remove some"):
        model.add_user(accounts, user("one-more"))
    accounts = Accounts(tokens=tuple(token(f"t{number}") for number in range(model.MAX_TOKENS)))
    with pytest.raises(Refused, match="revoke some"):
        model.add_token(accounts, token("one more"), 0)


def test_session_that_stays_is_rarely_saved_and_outlives_many_sign_ins() -> None:
    sessions, phone = SessionStore(DAY, 7 * DAY), session()
    phone.stays = True
    sessions.add("phone", phone)
    for number in range(100):
        sessions.add(str(number), session(at=number + 1))
    sessions.dirty = False
    assert sessions.find("phone", 5 * HOUR) is phone
    assert not sessions.dirty
    assert SessionStore(HOUR, DAY, sessions.state, may_stay=False).find("phone", 5 * HOUR) is None
