"""Routes for managing accounts: /api/v1/me, /sessions, /tokens and /users."""

from __future__ import annotations

from typing import Annotated, Final, Literal

from litestar import delete, get, post, put
from litestar.exceptions import HTTPException, NotFoundException
from litestar.handlers import HTTPRouteHandler
from litestar.params import FromPath, RequestBody
from msgspec import UNSET, Meta, UnsetType

from vagus_controller.accounts import model
from vagus_controller.accounts.access import AccessManager, Identity
from vagus_controller.accounts.model import Origin, Role, Token, User
from vagus_controller.api.auth import ApiRequest, can_see_accounts, client_address, get_identity, require_manager
from vagus_controller.api.routes import RequestModel
from vagus_controller.models.records import View

_MAX_TOKEN_S: Final = 10 * 365 * 86400

UserName = Annotated[str, Meta(min_length=1, max_length=32, pattern="^[a-z][a-z0-9._-]*$")]
TokenName = Annotated[str, Meta(min_length=1, max_length=64, pattern="^[A-Za-z0-9][A-Za-z0-9 ._@-]*$")]
NewPassword = Annotated[str, Meta(min_length=model.MIN_PASSWORD_LENGTH, max_length=model.MAX_PASSWORD_LENGTH)]


class MeView(View, frozen=True, kw_only=True):
    """The authenticated caller.

    `origin` is how the caller signed in: with a password, OpenID Connect, or http.token_file. `via` is how this request
    was authenticated.
    """

    name: str
    role: Role
    origin: Origin
    via: Literal["session", "token", "file"]
    # Whether the caller can change their password with POST /me/password.
    has_password: bool
    # Whether the caller may create API tokens and, with the operator role, also create users. This is true for a
    # signed-in user and for the token in http.token_file, but not for an API token.
    manages: bool
    # False if `http.oidc.passwords` has turned passwords off for all users.
    allows_passwords: bool = True


class UserView(View, frozen=True, kw_only=True):
    name: str
    role: Role
    made_at: float


class SessionView(View, frozen=True, kw_only=True):
    """A signed-in browser. `id` is a hash of its cookie, and cannot be used to sign in.

    `browser` and `address` are from the sign-in, and are "" if that was before release 0.8. `stays` is whether the user
    chose "Stay signed in"; `used_at` is then accurate to six hours. `is_current` marks the session of this request.
    """

    id: str
    user: str
    browser: str
    address: str
    stays: bool
    is_current: bool
    made_at: float
    used_at: float


class TokenView(View, frozen=True, kw_only=True):
    """An API token, without its secret.

    `owner` is its creator, or "-" if it was created with http.token_file. `role` is at most the creator's present role.
    Times are Unix timestamps. If the creator uses OpenID Connect, `needs_sign_in` is true, and each of the creator's
    sign-ins postpones `expires_at`.
    """

    id: str
    name: str
    role: Role
    owner: str
    made_at: float
    expires_at: float | None
    # When the token was last used, accurate to one minute.
    used_at: float | None
    needs_sign_in: bool = False
    expired: bool = False


class NewTokenView(View, frozen=True, kw_only=True):
    """A newly created API token. Its `secret` is shown only once."""

    token: TokenView
    secret: str


class PasswordAsk(RequestModel, frozen=True, kw_only=True):
    old: Annotated[str, Meta(max_length=model.MAX_PASSWORD_LENGTH)]
    new: NewPassword


class TokenAsk(RequestModel, frozen=True, kw_only=True):
    name: TokenName
    role: Role = "viewer"
    # Lifetime in seconds. With None, the token is valid until it is revoked.
    expires_in_s: Annotated[float, Meta(ge=60, le=_MAX_TOKEN_S)] | None = None


class UserAsk(RequestModel, frozen=True, kw_only=True):
    name: UserName
    role: Role
    password: NewPassword


class UserChangeAsk(RequestModel, frozen=True, kw_only=True):
    """A request to change a user's role or password. Omitted fields are unchanged."""

    role: Role | UnsetType = UNSET
    password: NewPassword | UnsetType = UNSET


def account_routes(access: AccessManager) -> tuple[HTTPRouteHandler, ...]:
    @get("/me", sync_to_thread=False, summary="The current user and role", tags=["accounts"])
    def me(request: ApiRequest) -> MeView:
        caller = get_identity(request)
        return MeView(
            name=caller.name,
            role=caller.role,
            origin=caller.origin,
            via=caller.via,
            has_password=caller.via == "session" and caller.origin == "password",
            manages=caller.via != "token",
            allows_passwords=access.allows_passwords,
        )

    @post(
        "/me/password",
        status_code=204,
        opt={"viewer": True},
        summary="Change your password and end your other sessions",
        tags=["accounts"],
    )
    async def password(request: ApiRequest, data: RequestBody[PasswordAsk]) -> None:
        caller = get_identity(request)
        if caller.via != "session" or caller.origin != "password":
            raise HTTPException(
                status_code=403,
                detail="you did not sign in with a password; `PUT /users/NAME` sets another user's password",
            )
        await access.change_own_password(caller, data.old, data.new, client_address(request))

    @get("/sessions", sync_to_thread=False, summary="Your signed-in devices; operators see all", tags=["accounts"])
    def sessions(request: ApiRequest) -> list[SessionView]:
        caller = _require_account(request)
        views = (
            SessionView(
                id=key,
                user=session.user,
                browser=session.browser,
                address=session.address,
                stays=session.stays and access.may_stay,
                is_current=key == caller.session_key,
                made_at=session.made_at,
                used_at=session.used_at,
            )
            for key, session in access.sessions(caller).items()
        )
        return sorted(views, key=lambda view: (not view.is_current, -view.used_at))

    @delete(
        "/sessions/{session_id:str}",
        opt={"viewer": True},
        summary="Sign a device out",
        tags=["accounts"],
    )
    async def end_session(request: ApiRequest, session_id: FromPath[str]) -> None:
        try:
            await access.revoke_session(require_manager(request), session_id)
        except KeyError:
            raise NotFoundException(detail="that device is not signed in; see GET /sessions") from None

    @get("/tokens", sync_to_thread=False, summary="Your API tokens; operators see all tokens", tags=["accounts"])
    def tokens(request: ApiRequest) -> list[TokenView]:
        listed = access.tokens(_require_account(request))
        return [_token_view(access, token, used_at) for token, used_at in listed]

    @post(
        "/tokens", opt={"viewer": True}, summary="Create an API token; its secret is shown only once", tags=["accounts"]
    )
    async def make_token(request: ApiRequest, data: RequestBody[TokenAsk]) -> NewTokenView:
        token, secret = await access.add_token(require_manager(request), data.name, data.role, data.expires_in_s)
        return NewTokenView(token=_token_view(access, token, None), secret=secret)

    @delete("/tokens/{token_id:str}", opt={"viewer": True}, summary="Revoke an API token", tags=["accounts"])
    async def revoke(request: ApiRequest, token_id: FromPath[str]) -> None:
        try:
            await access.revoke_token(require_manager(request), token_id)
        except KeyError:
            raise NotFoundException(
                detail=f"you have no token {token_id[:32]!r}; `sudo vagusctl tokens` lists them"
            ) from None

    @get("/users", sync_to_thread=False, summary="All users (operators only)", tags=["accounts"])
    def users(request: ApiRequest) -> list[UserView]:
        if not can_see_accounts(request):
            raise HTTPException(status_code=403, detail="only operators can list users")
        return [_user_view(user) for user in access.users]

    @post("/users", summary="Add a user", tags=["accounts"])
    async def make_user(request: ApiRequest, data: RequestBody[UserAsk]) -> UserView:
        return _user_view(await access.add_user(require_manager(request), data.name, data.role, data.password))

    @put(
        "/users/{name:str}",
        summary="Change a user's role, or set a new password, which ends the user's sessions",
        tags=["accounts"],
    )
    async def change_user(request: ApiRequest, name: FromPath[str], data: RequestBody[UserChangeAsk]) -> UserView:
        role = None if data.role is UNSET else data.role
        new_password = None if data.password is UNSET else data.password
        try:
            return _user_view(await access.change_user(require_manager(request), name, role, new_password))
        except KeyError:
            raise _user_not_found(name) from None

    @delete("/users/{name:str}", summary="Remove a user, with sessions and tokens", tags=["accounts"])
    async def remove_user(request: ApiRequest, name: FromPath[str]) -> None:
        try:
            await access.remove_user(require_manager(request), name)
        except KeyError:
            raise _user_not_found(name) from None

    return (me, password, sessions, end_session, tokens, make_token, revoke, users, make_user, change_user, remove_user)


def _require_account(request: ApiRequest) -> Identity:
    """Return the caller. A viewer token is refused, because it has no account of its own, only its creator's."""
    caller = get_identity(request)
    if caller.via == "token" and not can_see_accounts(request):
        raise HTTPException(status_code=403, detail="a viewer token cannot list devices or tokens: sign in on the page")
    return caller


def _user_not_found(name: str) -> NotFoundException:
    return NotFoundException(detail=f"no user {name[:32]!r}; `sudo vagusctl users` lists them")


def _user_view(user: User) -> UserView:
    return UserView(name=user.name, role=user.role, made_at=user.made_at)


def _token_view(access: AccessManager, token: Token, used_at: float | None) -> TokenView:
    return TokenView(
        id=token.id,
        name=token.name,
        role=access.effective_role(token) or token.role,
        owner=token.owner,
        made_at=token.made_at,
        expires_at=token.ends_at,
        used_at=used_at,
        needs_sign_in=token.ends_at != token.expires_at,
        expired=access.has_expired(token),
    )
