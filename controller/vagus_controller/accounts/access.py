"""Authenticates requests and manages accounts for the web server.

This code runs in the event loop. It uses threads to write files and to hash passwords.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
import math
import secrets
import time
from collections.abc import AsyncIterator, Callable, Iterable
from pathlib import Path
from time import monotonic
from typing import Final, Literal, NamedTuple, Protocol

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from vagus_controller.accounts import entries, model, oidc_tokens, root_link
from vagus_controller.accounts.files import (
    VERSION,
    AccountsFile,
    first_password_file,
    intact_accounts,
    read_sessions,
    sessions_file,
)
from vagus_controller.accounts.model import Accounts, Origin, Role, Token, User, digest
from vagus_controller.accounts.oidc_tokens import OidcUser
from vagus_controller.accounts.passwords import PasswordPool, hash_password, needs_rehash, verify_password
from vagus_controller.accounts.sessions import BrowserSession, SessionStore
from vagus_controller.accounts.throttle import FailedSignIns, SignInThrottle
from vagus_controller.config import HttpConfig, OidcConfig
from vagus_controller.models.records import Refused
from vagus_controller.storage import stamps
from vagus_controller.storage.formats import compatible_file
from vagus_controller.storage.state_file import DamagedFile, SaveError
from vagus_controller.storage.tables import UNSAVED
from vagus_runtime.settings import ConfigError, read_line
from vagus_runtime.text import normalize_typography

log = logging.getLogger("vagus.accounts")

_RELOAD_INTERVAL_S: Final = 1.0
# Seconds between saves of the time at which each session was last used. Saving every minute would wear out an SD card.
_SAVE_INTERVAL_S: Final = 600.0
_RETRY_S: Final = 5.0
# Seconds for which a sign-out waits for the disk.
_SIGN_OUT_WAIT_S: Final = 10.0
_CONSOLE_ACTOR: Final = "vagus-controller users"
_METHODS: Final = {"password": "a password", "oidc": "OpenID Connect", "file": "a link from the controller's shell"}
_ROLLBACK_HINT: Final = (
    "After the rollback, only this release's users can sign in: try operator, or ask your administrator."
)


class Identity(Struct, frozen=True, kw_only=True):
    """The authenticated caller of a request.

    `actor` is the name that the ledger (the audit log) records for the caller's actions. `session_key` identifies the
    browser session, and is "" for a bearer token.
    """

    name: str
    role: Role
    origin: Origin
    via: Literal["session", "token", "file"]
    actor: str
    session_key: str = ""
    # The provider's ID for an OpenID user.
    subject: str = ""


class SignInSecrets(Struct, frozen=True, kw_only=True):
    """The two secrets that a browser stores as cookies after signing in.

    `session` identifies the session. `device` marks the browser as a known device, which has its own rate limit for
    sign-in attempts.
    """

    session: str
    device: str = ""


class EndingToken(NamedTuple):
    id: str
    works: bool
    # Whether a sign-in of its creator with OpenID Connect extends it.
    is_renewable: bool


class WrongCredentials(Exception):
    """The username or the password is wrong.

    After a rollback, this release cannot read the newer release's accounts file. The exception's message then explains
    that some users may be missing.
    """


class AccountsUnreadable(WrongCredentials):
    """A sign-in failed while the accounts file cannot be read, so the password may well be right."""


class TooManyAttempts(Exception):
    def __init__(self, wait_s: float) -> None:
        self.wait_s = max(1, round(wait_s + 0.5))
        super().__init__(f"too many failed sign-ins: try again in {self.wait_s} s")


class AccountAudit(Protocol):
    """A callback that records an account event in the ledger (the audit log)."""

    def __call__(self, who: str, action: str, subject: str, reason: str, *, outcome: str = "done") -> object: ...


class AccessManager:
    """Manages users, sessions and API tokens.

    Call `start` first. Then serve requests inside the `running` context manager.
    """

    def __init__(
        self, http: HttpConfig, token: str, audit: AccountAudit, clock: Callable[[], float] = time.time
    ) -> None:
        self._directory = http.accounts
        self._password_file = http.password_file
        self._file_token = token
        self._file_token_digest = digest(token)
        self.allows_passwords = http.allows_passwords
        # Only a link from after this time is accepted. So each link works once, even across a restart.
        self._links_since = clock()
        self._audit = audit
        self._clock = clock
        self._file = AccountsFile(self._directory, clock)
        self._sessions_file = compatible_file(sessions_file(self._directory), VERSION)
        self._accounts = Accounts()
        self._tokens: dict[str, Token] = {}
        # Users must not get around limits that the owner has shortened.
        usual = HttpConfig()
        self.may_stay = http.session_idle_s >= usual.session_idle_s and http.session_s >= usual.session_s
        self._sessions = SessionStore(http.session_idle_s, http.session_s, may_stay=self.may_stay)
        self._session_s = http.session_s
        self._passwords = PasswordPool()
        self._throttle = SignInThrottle()
        self._failures = FailedSignIns()
        self._oidc_policy = _policy(http.oidc) if http.oidc else ""
        # What the sessions without a password depend on. They end when it changes.
        self._grants = {"oidc": self._oidc_policy, "file": digest(self._file_token_digest)[:16]}
        self._checked_at = monotonic()
        self._change_lock = asyncio.Lock()
        self._save_lock = asyncio.Lock()
        self._save_requested = asyncio.Event()
        self._shift_task: asyncio.Future[None] | None = None
        self._accounts_error = ""
        self._sessions_error = ""
        # Why the accounts file cannot be read, and how to fix that; "" if there is no problem.
        self.read_error = ""

    @property
    def problems(self) -> list[str]:
        """Return the current problems with the account files; the list is empty if there are none."""
        return [problem for problem in (self.read_error, self._accounts_error, self._sessions_error) if problem]

    @property
    def notes(self) -> list[str]:
        """Return a warning if a newer release wrote the accounts file. This release cannot use such a file."""
        if self._file.newer_path is None:
            return []
        return [
            f"{self._file.newer_path}: written by a newer release and left unchanged. Until you upgrade again, users "
            f"and API tokens are stored in {self._file.path}, starting with the user {model.FIRST_USER}"
        ]

    # --- Startup and persistence -------------------------------------------------------------------------------------

    def start(self) -> None:
        """Load accounts and sessions, and create the `operator` user at the first start.

        Raises `ConfigError` only if the password file is invalid.
        """
        password = load_password(self._password_file) if self._password_file else ""
        try:
            self._sessions.state = read_sessions(self._sessions_file)
        except ConfigError as error:
            log.warning("%s; all users were signed out", error)
        for key, session in [*self._sessions.state.sessions.items()]:
            if session.origin == "password" and not self.allows_passwords:
                self._sessions.revoke(key)
        try:
            self._set_accounts(self._file.read())
        except ConfigError as error:
            self._on_read_error(error, "nobody can sign in")
        if password and (not self.read_error or self._accounts.find_user(model.FIRST_USER)):
            self._ensure_operator(password)
        elif not self.read_error and not self._file.exists():
            self._create_first_operator()
        if self._file.unsaved and not self.read_error:
            try:
                self._set_accounts(self._file.change(lambda accounts: accounts)[1])
            except OSError as error:
                self._on_write_error(error.strerror)

    def _on_write_error(self, reason: str | None) -> None:
        problem = f"{self._file.path}: cannot be written ({reason}), so the latest changes to users are not saved"
        if problem != self._accounts_error:
            log.error("%s", problem)
        self._accounts_error = problem

    def _on_read_error(self, error: ConfigError, effect: str) -> None:
        remedy = ""
        if isinstance(error, DamagedFile):
            remedy = ", or move it away and restart, which deletes all users"
            if not self._accounts.users and (intact := intact_accounts(error.remains)) != Accounts():
                self._set_accounts(intact)
                effect = "only the intact accounts work"
        self.read_error = f"{error}{remedy}. Until then {effect}; the token in http.token_file still works"
        log.error("%s", self.read_error)

    def _create_first_operator(self) -> None:
        """Create the user `operator` with a random password, and write the password to a private file.

        The password is never logged, because more people can read the log, and it is often copied to other machines.
        """
        password, file = secrets.token_urlsafe(12), self._file.first_password_path
        try:
            first_password_file(self._directory).write(f"{password}\n".encode())
        except OSError as error:
            # Create no user whose password nobody knows. The next start then tries again.
            self._accounts_error = (
                f"{file}: cannot be written ({error.strerror}): nobody can sign in until you fix this and restart"
            )
            log.error("%s", self._accounts_error)
            return
        self._ensure_operator(password)
        if not self.allows_passwords:
            return
        # Log at a level high enough that the hint appears whatever the configured log level is.
        level = max(logging.WARNING, log.getEffectiveLevel())
        log.log(level, "first start: sign in on the page as %s; the password is in %s", model.FIRST_USER, file)

    def _ensure_operator(self, password: str) -> None:
        """Ensure that the user `operator` exists, and has this password. An existing user keeps its role."""
        user = self._accounts.find_user(model.FIRST_USER)
        if user is not None and verify_password(password, user.password):
            return
        new = self._new_user(model.FIRST_USER, "operator", hash_password(password))

        def change(accounts: Accounts) -> Accounts:
            if accounts.find_user(new.name) is None:
                return model.add_user(accounts, new)
            return model.change_user(accounts, new.name, password=new.password, serial=new.serial)

        self._apply_unsaved(model.FIRST_USER, change)

    def _apply_unsaved(self, topic: str, change: Callable[[Accounts], Accounts]) -> None:
        """Apply a change that cannot be refused, and save it when the disk allows. `change` must be idempotent."""
        self._file.unsaved[topic] = change
        self._set_accounts(change(self._accounts))
        self._save_requested.set()

    @contextlib.asynccontextmanager
    async def running(self, _app: object = None) -> AsyncIterator[None]:
        """Save sessions to disk in the background while the app runs. Sessions stay valid if saving fails."""
        # Recreate the asyncio locks and event, so that they belong to the event loop that serves requests.
        self._change_lock, self._save_lock, self._save_requested = asyncio.Lock(), asyncio.Lock(), asyncio.Event()
        if self._sessions.has_unsaved_revocation:
            self._save_requested.set()
        save_task = asyncio.ensure_future(self._save_periodically())
        try:
            yield
        finally:
            save_task.cancel()
            await asyncio.gather(save_task, return_exceptions=True)
            await self._save_sessions()
            await self.save_accounts()

    async def _save_periodically(self) -> None:
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_SAVE_INTERVAL_S):
                    await self._save_requested.wait()
            self._save_requested.clear()
            self._sessions.end_expired(self._clock())
            await self._save_sessions()
            await self.save_accounts()
            if self._sessions_error or self._file.unsaved:
                await asyncio.sleep(_RETRY_S)
                self._save_requested.set()

    @property
    def save_error(self) -> str:
        """Why a change that has taken effect is not on disk; "" if all are saved."""
        return self._accounts_error if self._file.unsaved else ""

    async def save_accounts(self) -> None:
        if self._file.unsaved:
            with contextlib.suppress(SaveError):
                await self._update_accounts(lambda accounts: accounts)

    async def _save_sessions(self) -> bool:
        """Return whether every sign-out so far survives a restart."""
        async with self._save_lock:
            return await self._write_sessions()

    async def _save_sign_out(self) -> None:
        """Raises `SaveError` unless the sign-out is on disk. The background task then keeps trying."""
        try:
            is_saved = await asyncio.wait_for(asyncio.shield(self._save_sessions()), _SIGN_OUT_WAIT_S)
        except TimeoutError:
            is_saved = False
        if not is_saved:
            self._save_requested.set()
            raise SaveError(
                "the device is signed out for now, but a restart of the controller would undo that, because "
                f"{self._sessions_file.path} can be neither written nor deleted. Check the disk; vagus keeps trying"
            )

    async def _write_sessions(self) -> bool:
        if not self._sessions.dirty:
            return True
        self._sessions.dirty = False
        is_revocation, self._sessions.has_unsaved_revocation = self._sessions.has_unsaved_revocation, False
        data = msgspec.json.encode(self._sessions.state)
        try:
            try:
                await asyncio.to_thread(self._sessions_file.write, data)
            except OSError:
                if not is_revocation:
                    raise
                # Deleting needs no space, and usually frees enough for the other sessions.
                await asyncio.to_thread(self._sessions_file.delete)
                is_revocation = False
                await asyncio.to_thread(self._sessions_file.write, data)
        except OSError as error:
            self._sessions.dirty = True
            self._sessions.has_unsaved_revocation |= is_revocation
            effect = "would undo new sign-ins and sign-outs" if is_revocation else "may sign users out"
            problem = f"{self._sessions_file.path}: cannot be written ({error.strerror}): a restart {effect}"
            if not self._sessions_error:
                log.warning("%s", problem)
            self._sessions_error = problem
            return not is_revocation
        self._sessions_error = ""
        return True

    def _set_accounts(self, accounts: Accounts) -> None:
        self._accounts = accounts
        self._tokens = {token.digest: token for token in accounts.tokens}
        self._sessions.retain_tokens({token.id for token in accounts.tokens})
        if any(map(oidc_tokens.is_unlimited, accounts.tokens)):
            lapses_at = self._clock() + oidc_tokens.GRACE_S
            self._apply_unsaved("unlimited tokens", lambda accounts: oidc_tokens.limit(accounts, lapses_at))

    def _reload_if_changed(self) -> None:
        """Reload the accounts file if `vagus-controller users` or another process changed it.

        The file is checked at most once a second.
        """
        if self._change_lock.locked() or monotonic() - self._checked_at < _RELOAD_INTERVAL_S:
            return
        self._checked_at = monotonic()
        if not self._file.has_changed():
            return
        old = self._accounts
        try:
            self._set_accounts(self._file.read())
        except ConfigError as error:
            self._on_read_error(error, "the previously loaded users stay valid")
            return
        self._accounts_error = self.read_error = ""
        self._audit_changes(_CONSOLE_ACTOR, old, self._accounts)

    def _audit_changes(self, actor: str, old: Accounts, new: Accounts) -> None:
        for name, description in model.describe_changes(old, new):
            self._audit(actor, "accounts", f"user {name}", description)

    def on_clock_jump(self, offset_s: float, since: float = math.inf) -> None:
        """Adjust timestamps after the clock jumped by `offset_s` seconds.

        The timestamps of all sessions are shifted, so that each session keeps its age. `since` is the time at which the
        clock became wrong. A user or token is shifted only if it was created at or after `since`.
        """
        self._sessions.shift_times(offset_s)
        self._links_since += offset_s
        self._save_requested.set()
        if model.shift_times(self._accounts, offset_s, since) != self._accounts:
            self._shift_task = asyncio.ensure_future(self._shift_account_times(offset_s, since))

    async def _shift_account_times(self, offset_s: float, since: float) -> None:
        try:
            await self._update_accounts(lambda accounts: model.shift_times(accounts, offset_s, since))
        except SaveError as error:
            log.warning("cannot correct the expiry of tokens created while the clock was wrong: %s", error)

    # --- Other controllers -------------------------------------------------------------------------------------------

    @property
    def accounts(self) -> Accounts:
        return self._accounts

    def current_accounts(self) -> Accounts:
        """Return the accounts, including a change that `vagus-controller users` has just made."""
        self._reload_if_changed()
        return self._accounts

    @property
    def own_users(self) -> tuple[str, ...]:
        """The users that this controller's settings file defines, and whose passwords stay on this controller."""
        return (model.FIRST_USER,) if self._password_file else ()

    async def notice_changes(self) -> None:
        if await asyncio.to_thread(self._file.has_changed):
            self._reload_if_changed()

    async def adopt(self, controller: str, topic: str, change: Callable[[Accounts], Accounts]) -> None:
        """Apply another controller's changes at once, and try to save them."""
        if change(before := self._accounts) != before:
            self._apply_unsaved(topic, change)
            self._audit_changes(controller, before, self._accounts)
            await self.save_accounts()

    # --- Identifying the caller --------------------------------------------------------------------------------------

    def authenticate_token(self, secret: str, claimed_name: str) -> Identity | None:
        """Return the identity for a bearer token, or None if the token is invalid.

        The token in `http.token_file` belongs to no user. For that token, the audit log records `claimed_name` as the
        caller. The client chooses `claimed_name`, and the name is not verified.
        """
        key = digest(secret)
        if secrets.compare_digest(key, self._file_token_digest):
            return Identity(name=claimed_name, role="operator", origin="file", via="file", actor=claimed_name)
        self._reload_if_changed()
        token = self._tokens.get(key)
        if token is None or (role := self.effective_role(token)) is None:
            return None
        self._sessions.mark_token_used(token.id, self._clock())
        owner = "" if token.origin == "file" else f"{token.owner} by "
        return Identity(
            name=token.owner if owner else token.name,
            role=role,
            origin=token.origin,
            via="token",
            actor=f"{owner}token {token.name}",
        )

    def effective_role(self, token: Token) -> Role | None:
        """Return the role that a token has now, which is at most its creator's. Return None if it does not work."""
        if self.has_expired(token):
            return None
        if token.origin == "file":
            return token.role
        if token.origin == "oidc":
            is_valid = token.policy == self._oidc_policy != ""
            return model.lower_role(token.role, token.owner_role or token.role) if is_valid else None
        user = self._accounts.find_user(token.owner)
        return None if user is None else model.lower_role(token.role, user.role)

    def authenticate_session(self, secret: str) -> Identity | None:
        """Return the identity for a session cookie, and mark the session as used. Return None for an invalid cookie."""
        return self.authenticate_session_key(digest(secret)) if secret else None

    def authenticate_session_key(self, key: str) -> Identity | None:
        self._reload_if_changed()
        session = self._sessions.find(key, self._clock())
        if session is None:
            return None
        role = self._session_role(session)
        if role is None:
            self._sessions.end(key)
            return None
        return Identity(
            name=session.user,
            role=role,
            origin=session.origin,
            via="session",
            actor=session.user,
            session_key=key,
            subject=session.subject,
        )

    def _session_role(self, session: BrowserSession) -> Role | None:
        """Return the session's current role, or None if its user or credentials have changed."""
        if session.origin != "password":
            return session.role if session.under == self._grants[session.origin] != "" else None
        user = self._accounts.find_user(session.user)
        return user.role if user is not None and user.serial == session.under else None

    # --- Signing in and out ------------------------------------------------------------------------------------------

    async def sign_in(
        self, name: str, password: str, address: str, device: str, *, browser: str = "", stays: bool = False
    ) -> SignInSecrets:
        """Check a user's password and start a session. Raises `WrongCredentials`, `TooManyAttempts` or `HasherBusy`.

        Raises `Refused` without looking at the password if passwords are turned off.
        """
        self._require_passwords()
        self._reload_if_changed()
        user = self._accounts.find_user(name)
        device_key = digest(f"{name}\0{device}") if device else ""
        if user is None or not self._sessions.is_device_of(device_key, name):
            device_key = ""
        wait_s = self._throttle.count_attempt(name, address, device_key, monotonic())
        if wait_s > 0:
            raise TooManyAttempts(wait_s)
        password_hash = user.password if user is not None else None
        if not await self._passwords.check(password, password_hash, trusted=bool(device_key)):
            # Never record an unknown username: it may be a password that was typed into the wrong field.
            line = self._failures.add(name if user else "an unknown user", address, monotonic())
            if line:
                self._audit("the page", "sign-in", f"user {name}" if user else "users", line, outcome="refused")
            if self.read_error:
                raise AccountsUnreadable
            raise WrongCredentials(_ROLLBACK_HINT if self._file.newer_path else "")
        assert user is not None
        self._throttle.refund_attempt(name, address, device_key, monotonic())
        if needs_rehash(user.password):
            await self._rehash(user, password)
        if not device_key:
            device = secrets.token_urlsafe(32)
        self._sessions.remember_device(digest(f"{name}\0{device}"), name, self._clock())
        return SignInSecrets(
            session=self._start_session(
                name, "password", user.serial, user.role, address, browser=browser, stays=stays
            ),
            device=device,
        )

    def sign_in_oidc(self, name: str, role: Role, address: str, browser: str = "", subject: str = "") -> SignInSecrets:
        """Start a session for a user whom the OpenID provider has authenticated."""
        return SignInSecrets(
            session=self._start_session(
                name, "oidc", self._oidc_policy, role, address, browser=browser, subject=subject
            )
        )

    def sign_in_root(self, code: str, address: str, browser: str) -> SignInSecrets | None:
        """Start an operator's session with a link from `root_link`. Return None if it is invalid, used or too old."""
        at = root_link.created_at(self._file_token, code)
        if at is None or at <= self._links_since or abs(self._clock() - at) > root_link.LIFETIME_S:
            return None
        self._links_since = at
        secret = self._start_session("root", "file", self._grants["file"], "operator", address, browser=browser)
        return SignInSecrets(session=secret)

    def on_oidc_answer(self, user: OidcUser) -> None:
        """Apply the role that the provider has just reported to the user's earlier sessions and tokens."""
        for key, session in [*self._sessions.state.sessions.items()]:
            if session.origin == "oidc" and user.matches(session.user, session.subject) and session.role != user.role:
                self._sessions.revoke(key)
                self._save_requested.set()
        lapses_at = self._clock() + self._session_s

        def change(accounts: Accounts) -> Accounts:
            return oidc_tokens.on_sign_in(accounts, user, self._oidc_policy, lapses_at)

        self._reload_if_changed()
        if change(self._accounts) != self._accounts:
            self._apply_unsaved(f"sign-in {user.subject}", change)

    def _start_session(
        self,
        name: str,
        origin: Origin,
        under: str,
        role: Role,
        address: str,
        *,
        browser: str,
        stays: bool = False,
        subject: str = "",
    ) -> str:
        secret, now = secrets.token_urlsafe(32), self._clock()
        session = BrowserSession(
            user=name,
            origin=origin,
            under=under,
            role=role,
            made_at=now,
            used_at=now,
            stays=stays,
            browser=browser,
            address=address,
            subject=subject,
        )
        self._sessions.add(digest(secret), session)
        self._save_requested.set()
        self._audit(name, "sign-in", f"user {name}", f"with {_METHODS[origin]}, from {address}")
        return secret

    def discard_session(self, secret: str) -> None:
        """End a browser's old session when the browser signs in again. This is not recorded as a sign-out."""
        self._sessions.revoke(digest(secret))

    async def sign_out(self, cookies: Iterable[str]) -> None:
        """End the sessions of a browser's cookies. Raises `SaveError` if that does not survive a restart."""
        ended = [session for secret in cookies if (session := self._sessions.revoke(digest(secret))) is not None]
        for session in ended:
            self._audit(session.user, "sign-out", f"user {session.user}", "requested on the page")
        if ended:
            await self._save_sign_out()

    def sessions(self, caller: Identity) -> dict[str, BrowserSession]:
        """Return the valid sessions by key: all of them for an operator, and otherwise the caller's own."""
        self._reload_if_changed()
        self._sessions.end_expired(self._clock())
        return {
            key: session
            for key, session in self._sessions.state.sessions.items()
            if self._session_role(session) is not None
            and (caller.role == "operator" or _is_own(caller, session.origin, session.user, session.subject))
        }

    async def revoke_session(self, caller: Identity, key: str) -> None:
        """Sign a device out. Raises `KeyError` if the caller sees no such session, and `SaveError` like `sign_out`."""
        session = self.sessions(caller)[key]
        self._sessions.revoke(key)
        self._audit(caller.actor, "sign-out", f"user {session.user}", f"signed out {session.browser or 'a browser'}")
        await self._save_sign_out()

    async def _rehash(self, user: User, password: str) -> None:
        """Rehash a user's password with the current parameters, without ending any session.

        Nothing is written if the user has been changed in the meantime.
        """
        password_hash = await self._passwords.hash(password)

        def change(accounts: Accounts) -> Accounts:
            if accounts.find_user(user.name) != user:
                return accounts
            return model.change_user(accounts, user.name, password=password_hash, serial=user.serial)

        with contextlib.suppress(SaveError):
            await self._update_accounts(change)

    # --- Managing users and tokens -----------------------------------------------------------------------------------

    async def _update_accounts(self, change: Callable[[Accounts], Accounts], actor: str = "") -> None:
        """Apply `change` to the accounts file. Raises `KeyError`, `Refused` or `SaveError`.

        A change that adds nothing takes effect even if it cannot be saved. The audit log records `actor` as the author
        of any changes to users.
        """
        async with self._change_lock:
            cached = self._accounts
            try:
                old, new = await asyncio.to_thread(self._file.change, change)
            except (OSError, ConfigError) as error:
                reason = getattr(error, "strerror", "") or str(error)
                old, new = cached, change(cached)
                if entries.has_additions(old, new):
                    raise SaveError(f"{self._file.path}: nothing was changed: {reason}") from None
                if new != old:
                    copy = entries.as_copy(entries.with_stamps(new, int(self._clock() * 1000)))
                    self._apply_unsaved(stamps.part(copy).mark, lambda accounts: entries.merge(accounts, copy)[0])
                self._on_write_error(reason)
                UNSAVED.set(self._accounts_error)
            else:
                self._set_accounts(self._file.with_unsaved(new))
                self._accounts_error = self.read_error = ""
        # Another process may have changed the file since our last read. Record that process's changes before ours.
        self._audit_changes(_CONSOLE_ACTOR, cached, old)
        self._audit_changes(actor, old, new)

    @property
    def users(self) -> tuple[User, ...]:
        self._reload_if_changed()
        return self._accounts.users

    def user(self, name: str) -> User | None:
        return self._accounts.find_user(name)

    def _new_user(self, name: str, role: Role, password_hash: str) -> User:
        return User(name=name, role=role, password=password_hash, serial=secrets.token_hex(8), made_at=self._clock())

    async def add_user(self, caller: Identity, name: str, role: Role, password: str) -> User:
        self._check_password(name, password)
        user = self._new_user(name, role, await self._passwords.hash(password))
        await self._update_accounts(lambda accounts: model.add_user(accounts, user), caller.actor)
        return user

    async def change_user(self, caller: Identity, name: str, role: Role | None, password: str | None) -> User:
        self._accounts.require_user(name)
        password_hash, serial = "", secrets.token_hex(8)
        if password is not None:
            self._check_password(name, password)
            password_hash = await self._passwords.hash(password)
        change = lambda accounts: model.change_user(accounts, name, role=role, password=password_hash, serial=serial)  # noqa: E731
        await self._update_accounts(change, caller.actor)
        return self._accounts.require_user(name)

    async def change_own_password(self, caller: Identity, old: str, new: str, address: str) -> None:
        """Change the caller's password, and end all of the caller's sessions except the current one.

        Raises `WrongCredentials`, `TooManyAttempts` or `HasherBusy`, as well as the errors of `change_user`.
        """
        wait_s = self._throttle.count_attempt(caller.name, address, caller.session_key, monotonic())
        if wait_s > 0:
            raise TooManyAttempts(wait_s)
        if not await self._passwords.check(old, self._accounts.require_user(caller.name).password, trusted=True):
            raise WrongCredentials
        self._throttle.refund_attempt(caller.name, address, caller.session_key, monotonic())
        user = await self.change_user(caller, caller.name, None, new)
        session = self._sessions.state.sessions.get(caller.session_key)
        if session is not None:
            session.under = user.serial
            self._sessions.dirty = True
            self._save_requested.set()

    def _require_passwords(self) -> None:
        if not self.allows_passwords:
            raise Refused(model.PASSWORDS_OFF)

    def _check_password(self, name: str, password: str) -> None:
        self._require_passwords()
        if self._password_file and name == model.FIRST_USER:
            raise Refused(f"the password of {name} is set by http.password_file: change it there, and restart")
        if problem := model.password_error(password, name):
            raise Refused(problem)

    async def remove_user(self, caller: Identity, name: str) -> None:
        if self._password_file and name == model.FIRST_USER:
            raise Refused(f"{name} is defined by http.password_file: remove that setting first")
        await self._update_accounts(lambda accounts: model.remove_user(accounts, name), caller.actor)

    def has_expired(self, token: Token) -> bool:
        return token.ends_at is not None and self._clock() >= token.ends_at

    def tokens(self, caller: Identity) -> list[tuple[Token, float | None]]:
        """Return the tokens that the caller may see, each with the time of its last use.

        An operator sees all tokens. Other callers see only their own tokens.
        """
        self._reload_if_changed()
        return [
            (token, self._sessions.state.used.get(token.id))
            for token in self._accounts.tokens
            if caller.role == "operator" or _is_own(caller, token.origin, token.owner, token.subject)
        ]

    def ending_tokens(self) -> list[EndingToken]:
        """Return the tokens in use that will soon stop working, or have stopped."""
        now, used = self._clock(), self._sessions.state.used
        return [
            EndingToken(
                token.id,
                works=self.effective_role(token) is not None,
                is_renewable=token.ends_at != token.expires_at and token.policy == self._oidc_policy,
            )
            for token in self._accounts.tokens
            if model.needs_warning(token, used.get(token.id), now, self._session_s, self._oidc_policy)
        ]

    async def add_token(self, caller: Identity, name: str, role: Role, expires_in_s: float | None) -> tuple[Token, str]:
        """Create an API token. Return the token and its secret. Only a hash of the secret is stored."""
        if model.lower_role(role, caller.role) != role:
            raise Refused(f"a {caller.role} cannot create a token with more rights than a {caller.role}")
        secret, now = model.TOKEN_PREFIX + secrets.token_urlsafe(32), self._clock()
        token = Token(
            id=secrets.token_hex(6),
            name=name,
            role=role,
            owner=model.FILE_OWNER if caller.origin == "file" else caller.name,
            origin=caller.origin,
            policy=self._oidc_policy if caller.origin == "oidc" else "",
            digest=digest(secret),
            made_at=now,
            expires_at=None if expires_in_s is None else now + expires_in_s,
        )
        if caller.origin == "oidc":
            if (session := self._sessions.find(caller.session_key, now)) is None:
                raise Refused("your session has ended: sign in again")
            token = replace(token, subject=caller.subject, lapses_at=session.made_at + self._session_s)
        await self._update_accounts(lambda accounts: model.add_token(accounts, token, now))
        until = "until revoked" if expires_in_s is None else f"for {expires_in_s / 86400:.3g} days"
        self._audit(caller.actor, "accounts", f"token {name}", f"created as {role}, {until}")
        return token, secret

    async def revoke_token(self, caller: Identity, token_id: str) -> None:
        """Revoke an API token. Raises `KeyError` if it does not exist or the caller may not see it."""
        token = next((token for token, _ in self.tokens(caller) if token.id == token_id), None)
        if token is None:
            raise KeyError(token_id)
        await self._update_accounts(lambda accounts: model.revoke_token(accounts, token_id))
        self._audit(caller.actor, "accounts", f"token {token.name}", "revoked")


def _policy(oidc: OidcConfig) -> str:
    """Return a hash of the settings that decide who the provider's users are, and which role they have."""
    settings = {key: value for key, value in msgspec.to_builtins(oidc).items() if key != "passwords"}
    return hashlib.sha256(msgspec.json.encode(settings)).hexdigest()[:16]


def _is_own(caller: Identity, origin: Origin, name: str, subject: str) -> bool:
    return origin == caller.origin and OidcUser(caller.name, caller.subject, caller.role).matches(name, subject)


def load_password(file: str) -> str:
    """Read the operator's password from `file`. Raises `ConfigError`, whose message never includes the password."""
    password = normalize_typography(read_line(Path(file), secret=True))
    if problem := model.password_error(password, model.FIRST_USER):
        raise ConfigError([f"{file}: {problem}"])
    return password
