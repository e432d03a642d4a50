"""`vagusctl users` and `vagusctl tokens`, which manage the web page's users and the API tokens."""

from __future__ import annotations

import getpass
import sys
import time
from enum import StrEnum
from typing import Annotated
from urllib.parse import quote

import typer
from msgspec import Struct
from rich.console import Console

from vagus_controller.ctl.client import CtlError, decode
from vagus_controller.ctl.grid import TableColumn
from vagus_controller.ctl.output import Json, api_client, parse_duration, show
from vagus_controller.ctl.tables import table
from vagus_runtime import text


class Role(StrEnum):
    VIEWER = "viewer"
    OPERATOR = "operator"


class UserRow(Struct):
    """One user in the API's response. Only the fields that vagusctl displays are listed."""

    name: str
    role: str
    made_at: float


class TokenRow(Struct):
    id: str
    name: str
    role: str
    owner: str
    expires_at: float | None
    used_at: float | None
    expired: bool = False


class CreatedToken(Struct):
    token: TokenRow
    secret: str


Name = Annotated[str, typer.Argument(metavar="NAME", help="The username.")]
NewRole = Annotated[Role, typer.Option("--role", help="A viewer can only read. An operator can make changes.")]

users = typer.Typer(invoke_without_command=True)
tokens = typer.Typer(invoke_without_command=True)


@users.callback()
def users_alone(context: typer.Context) -> None:
    """Manage users of the web page."""
    if context.invoked_subcommand is None:
        users_list(context)


@users.command("list")
def users_list(context: typer.Context, json: Json = False) -> None:
    """List users."""
    show(json, api_client(context).request("GET", "/users"), list[UserRow], _print_users)


@users.command("add")
def users_add(context: typer.Context, name: Name, role: NewRole, json: Json = False) -> None:
    """Add a user.

    The command asks for the password, or reads it from standard input.
    """
    body = {"name": name, "role": role.value, "password": _prompt_new_password(name)}
    show(
        json,
        api_client(context).request("POST", "/users", body),
        UserRow,
        lambda console, user: _print_users(console, [user]),
    )


@users.command("set-role")
def users_set_role(context: typer.Context, name: Name, role: NewRole, json: Json = False) -> None:
    """Change a user's role."""
    data = api_client(context).request("PUT", f"/users/{quote(name, safe='')}", {"role": role.value})
    show(json, data, UserRow, lambda console, user: _print_users(console, [user]))


@users.command("set-password")
def users_set_password(context: typer.Context, name: Name, json: Json = False) -> None:
    """Set a new password, which ends the user's sessions.

    The command asks for the password, or reads it from standard input.
    """
    data = api_client(context).request(
        "PUT", f"/users/{quote(name, safe='')}", {"password": _prompt_new_password(name)}
    )
    show(json, data, UserRow, lambda console, user: _print_users(console, [user]))


@users.command("remove")
def users_remove(context: typer.Context, name: Name) -> None:
    """Remove a user and their sessions and tokens."""
    api_client(context).request("DELETE", f"/users/{quote(name, safe='')}")
    typer.echo(f"{name} removed")


@tokens.callback()
def tokens_alone(context: typer.Context) -> None:
    """Manage API tokens for programs."""
    if context.invoked_subcommand is None:
        tokens_list(context)


@tokens.command("list")
def tokens_list(context: typer.Context, json: Json = False) -> None:
    """List tokens with their IDs and last use."""
    show(json, api_client(context).request("GET", "/tokens"), list[TokenRow], _print_tokens)


@tokens.command("create")
def tokens_create(
    context: typer.Context,
    name: Annotated[str, typer.Argument(metavar="NAME", help="A name for the token.")],
    role: NewRole = Role.VIEWER,
    expires: Annotated[
        str, typer.Option("--expires", metavar="DURATION", help="Lifetime, such as 90d. By default, it never expires.")
    ] = "",
    json: Json = False,
) -> None:
    """Create a token and print it. It cannot be shown again."""
    body = {"name": name, "role": role.value, "expires_in_s": parse_duration(expires, "--expires") if expires else None}
    data = api_client(context).request("POST", "/tokens", body)
    typer.echo(data.decode() if json else decode(data, CreatedToken).secret)


@tokens.command("revoke")
def tokens_revoke(
    context: typer.Context,
    token_id: Annotated[str, typer.Argument(metavar="ID", help="Token id, from `tokens list`.")],
) -> None:
    """Revoke a token. It stops working at once."""
    api_client(context).request("DELETE", f"/tokens/{quote(token_id, safe='')}")
    typer.echo(f"token {token_id} revoked")


def _print_users(console: Console, entries: list[UserRow]) -> None:
    columns = (TableColumn("user"), TableColumn("role"), TableColumn("since", 1))
    table(
        console,
        columns,
        [(user.name, user.role, _format_date(user.made_at)) for user in entries],
        "There are no users.",
    )


def _print_tokens(console: Console, entries: list[TokenRow]) -> None:
    columns = (
        *(TableColumn("id"), TableColumn("name"), TableColumn("role"), TableColumn("by", 2), TableColumn("expires")),
        TableColumn("last used", 1),
    )
    rows = [
        (
            *(token.id, token.name, token.role, token.owner),
            ("expired " if token.expired else "") + _format_date(token.expires_at),
            _format_date(token.used_at),
        )
        for token in entries
    ]
    table(console, columns, rows, "There are no tokens. To create one, run `sudo vagusctl tokens create NAME`.")


def _format_date(at: float | None) -> str:
    return "never" if at is None else time.strftime("%Y-%m-%d", time.gmtime(at))


def _prompt_new_password(name: str) -> str:
    password = read_secret(f"New password for {name}")
    if sys.stdin.isatty() and password != read_secret("Again"):
        raise CtlError("the passwords do not match; nothing was changed")
    return password


def read_secret(prompt: str) -> str:
    """Prompt for a secret without showing it. If standard input is not a terminal, read its first line instead."""
    if sys.stdin.isatty():
        return getpass.getpass(f"{prompt}: ")
    try:
        return text.first_line(text.decode(sys.stdin.buffer.read(text.MAX_BYTES)))
    except text.UnusableFile as error:
        raise CtlError(f"standard input: {error}; nothing was changed") from None
