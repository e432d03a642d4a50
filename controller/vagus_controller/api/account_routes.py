"""Routes for managing accounts: /api/v1/me, /tokens and /users."""

from __future__ import annotations

from typing import Annotated, Final, Literal

from litestar import delete, get, post, put
from litestar.exceptions import HTTPException, NotFoundException
from litestar.handlers import HTTPRouteHandler
from litestar.params import FromPath, RequestBody
from msgspec import UNSET, Meta, UnsetType

from vagus_controller.accounts import model as books
from vagus_controller.accounts.access import Access
from vagus_controller.accounts.model import Origin, Role, Token, User
from vagus_controller.api.auth import Asked, address, identity, manager, sees_accounts
from vagus_controller.api.routes import Ask
from vagus_controller.models.records import View

_MAX_TOKEN_S: Final = 10 * 365 * 86400

UserName = Annotated[str, Meta(min_length=1, max_length=32, pattern="^[a-z][a-z0-9._-]*$")]
TokenName = Annotated[str, Meta(min_length=1, max_length=64, pattern="^[A-Za-z0-9][A-Za-z0-9 ._@-]*$")]
NewPassword = Annotated[str, Meta(min_length=books.MIN_PASSWORD, max_length=books.MAX_PASSWORD)]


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
    # Whether the caller may create tokens and, as an operator, users. That needs a session or http.token_file.
    manages: bool


class UserView(View, frozen=True, kw_only=True):
    name: str
    role: Role
    made_at: float


class TokenView(View, frozen=True, kw_only=True):
    """An API token, without its secret.

    `owner` is its creator, or "-" if it was created with http.token_file. Times are Unix timestamps.
    """

    id: str
    name: str
    role: Role
    owner: str
    made_at: float
    expires_at: float | None
    # When the token was last used, accurate to one minute.
    used_at: float | None


class NewTokenView(View, frozen=True, kw_only=True):
    """A newly created API token. Its `secret` is shown only once."""

    token: TokenView
    secret: str


class PasswordAsk(Ask, frozen=True, kw_only=True):
    old: Annotated[str, Meta(max_length=books.MAX_PASSWORD)]
    new: NewPassword


class TokenAsk(Ask, frozen=True, kw_only=True):
    name: TokenName
    role: Role = "viewer"
    # Lifetime in seconds. With None, the token is valid until it is revoked.
    expires_in_s: Annotated[float, Meta(ge=60, le=_MAX_TOKEN_S)] | None = None


class UserAsk(Ask, frozen=True, kw_only=True):
    name: UserName
    role: Role
    password: NewPassword


class UserChangeAsk(Ask, frozen=True, kw_only=True):
    """A request to change a user's role or password. Omitted fields are unchanged."""

    role: Role | UnsetType = UNSET
    password: NewPassword | UnsetType = UNSET


def account_routes(access: Access) -> tuple[HTTPRouteHandler, ...]:
    @get("/me", sync_to_thread=False, summary="The current user and role", tags=["accounts"])
    def me(request: Asked) -> MeView:
        asks = identity(request)
        return MeView(
            name=asks.name,
            role=asks.role,
            origin=asks.origin,
            via=asks.via,
            has_password=asks.via == "session" and asks.origin == "password",
            manages=asks.via != "token",
        )

    @post(
        "/me/password",
        status_code=204,
        opt={"viewer": True},
        summary="Change your password and end your other sessions",
        tags=["accounts"],
    )
    async def password(request: Asked, data: RequestBody[PasswordAsk]) -> None:
        asks = identity(request)
        if asks.via != "session" or asks.origin != "password":
            raise HTTPException(
                status_code=403,
                detail="you did not sign in with a password; `PUT /users/NAME` sets another user's password",
            )
        await access.change_own_password(asks, data.old, data.new, address(request))

    @get("/tokens", sync_to_thread=False, summary="Your API tokens; operators see all tokens", tags=["accounts"])
    def tokens(request: Asked) -> list[TokenView]:
        return [_token(token, used_at) for token, used_at in access.tokens(identity(request))]

    @post(
        "/tokens", opt={"viewer": True}, summary="Create an API token; its secret is shown only once", tags=["accounts"]
    )
    async def make_token(request: Asked, data: RequestBody[TokenAsk]) -> NewTokenView:
        token, secret = await access.add_token(manager(request), data.name, data.role, data.expires_in_s)
        return NewTokenView(token=_token(token, None), secret=secret)

    @delete("/tokens/{token_id:str}", opt={"viewer": True}, summary="Revoke an API token", tags=["accounts"])
    async def revoke(request: Asked, token_id: FromPath[str]) -> None:
        try:
            await access.revoke_token(manager(request), token_id)
        except KeyError:
            raise NotFoundException(detail=f"you have no token {token_id[:32]!r}; see GET /tokens") from None

    @get("/users", sync_to_thread=False, summary="All users (operators only)", tags=["accounts"])
    def users(request: Asked) -> list[UserView]:
        if not sees_accounts(request):
            raise HTTPException(status_code=403, detail="only operators can list users")
        return [_user(user) for user in access.users]

    @post("/users", summary="Add a user", tags=["accounts"])
    async def make_user(request: Asked, data: RequestBody[UserAsk]) -> UserView:
        return _user(await access.add_user(manager(request), data.name, data.role, data.password))

    @put(
        "/users/{name:str}",
        summary="Change a user's role, or set a new password, which ends the user's sessions",
        tags=["accounts"],
    )
    async def change_user(request: Asked, name: FromPath[str], data: RequestBody[UserChangeAsk]) -> UserView:
        role = None if data.role is UNSET else data.role
        new = None if data.password is UNSET else data.password
        try:
            return _user(await access.change_user(manager(request), name, role, new))
        except KeyError:
            raise _no_user(name) from None

    @delete("/users/{name:str}", summary="Remove a user, with sessions and tokens", tags=["accounts"])
    async def remove_user(request: Asked, name: FromPath[str]) -> None:
        try:
            await access.remove_user(manager(request), name)
        except KeyError:
            raise _no_user(name) from None

    return (me, password, tokens, make_token, revoke, users, make_user, change_user, remove_user)


def _no_user(name: str) -> NotFoundException:
    return NotFoundException(detail=f"no user {name[:32]!r}; see GET /users")


def _user(user: User) -> UserView:
    return UserView(name=user.name, role=user.role, made_at=user.made_at)


def _token(token: Token, used_at: float | None) -> TokenView:
    return TokenView(
        id=token.id,
        name=token.name,
        role=token.role,
        owner=token.owner,
        made_at=token.made_at,
        expires_at=token.expires_at,
        used_at=used_at,
    )
