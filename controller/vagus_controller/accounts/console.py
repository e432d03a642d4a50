"""Implements `vagus-controller users`, which manages accounts on the controller's machine, even while it runs.

Write access to the accounts file is the only authorisation needed.
"""

from __future__ import annotations

import argparse
import getpass
import secrets
import sys
import time
from collections.abc import Callable

import msgspec

from vagus_controller.accounts import model as books
from vagus_controller.accounts.files import AccountsFile
from vagus_controller.accounts.model import Book, User
from vagus_controller.accounts.passwords import hash_password
from vagus_controller.config import Http
from vagus_controller.models.records import Refused
from vagus_runtime import text


def add_commands(users: argparse.ArgumentParser, shared: argparse.ArgumentParser) -> None:
    commands = users.add_subparsers(dest="what", required=True, title="commands")
    listing = commands.add_parser("list", parents=[shared], help="list users and API tokens")
    listing.add_argument("--json", action="store_true", help="print one JSON object; times are Unix timestamps")
    for what, words in (
        ("add", "add a user; prompts for the password, or reads it from standard input"),
        ("set-password", "change a password and end the user's sessions; prompts, or reads standard input"),
        ("set-role", "change a user's role"),
        ("remove", "remove a user, including sessions and API tokens"),
    ):
        command = commands.add_parser(what, parents=[shared], help=words)
        command.add_argument("name", metavar="NAME")
        if what in ("add", "set-role"):
            command.add_argument("--role", choices=["viewer", "operator"], required=True)
    revoke = commands.add_parser("revoke-token", parents=[shared], help="revoke an API token; `list` shows their ids")
    revoke.add_argument("name", metavar="ID")


def run(http: Http, options: argparse.Namespace, say: Callable[[str], None]) -> None:
    """Run a `users` subcommand. Raises `Refused`, `ConfigError` or `OSError`."""
    file = AccountsFile(http.accounts)
    if options.what == "list":
        book = file.read()
        if options.json:
            say(_as_json(book))
        else:
            _list(book, say)
        return
    if options.what in ("add", "set-password"):
        if http.password_file and options.name == books.FIRST_USER:
            raise Refused(
                f"the password of {options.name} is set in {http.password_file}: change it there, and restart"
            )
        words = books.name_trouble(options.name) or ("" if file.exists() else _too_early(options))
        if words:
            raise Refused(words)
    try:
        change, done = _change(options, file)
        file.change(change)
    except KeyError as unknown:
        raise Refused(f"{unknown.args[0]!r} not found; see `vagus-controller users list`") from None
    say(f"{file.path}: {done}")


def _too_early(options: argparse.Namespace) -> str:
    """Return an error message if the command cannot run before the accounts file exists, otherwise "".

    The daemon creates the first operator only if the file is missing, so adding a viewer first would leave no operator.
    """
    if options.what == "set-password" or options.role == "viewer":
        return "there are no users yet: start the controller once, or create an operator with `add`"
    return ""


def _change(options: argparse.Namespace, file: AccountsFile) -> tuple[Callable[[Book], Book], str]:
    name: str = options.name
    if options.what == "revoke-token":
        return (lambda book: books.revoke_token(book, name)), f"token {name} revoked"
    if options.what == "remove":
        return (lambda book: books.remove_user(book, name)), f"{name} removed"
    if options.what == "set-role":
        return (lambda book: books.change_user(book, name, role=options.role)), f"{name} is now {options.role}"
    if options.what == "set-password":
        file.read().known(name)
    stored, serial = hash_password(_ask(name)), secrets.token_hex(8)
    if options.what == "set-password":
        return (
            lambda book: books.change_user(book, name, password=stored, serial=serial)
        ), f"password of {name} changed"
    user = User(name=name, role=options.role, password=stored, serial=serial, made_at=time.time())
    return (lambda book: books.add_user(book, user)), f"{name} created as {options.role}"


def _ask(name: str) -> str:
    if sys.stdin.isatty():
        password = getpass.getpass(f"New password for {name}: ")
        if password != getpass.getpass("Again: "):
            raise Refused("the passwords do not match; nothing was changed")
    else:
        password = _first_line()
    if trouble := books.password_trouble(password, name):
        raise Refused(f"{trouble}; nothing was changed")
    return password


def _first_line() -> str:
    """Return the first line of standard input, which may be a file in any encoding that a text editor produces."""
    data = sys.stdin.buffer.readline(text.MAX_BYTES)
    if text.is_marked(data):
        # Read the rest too, because in UTF-16 a newline is more than one byte.
        data += sys.stdin.buffer.read(text.MAX_BYTES)
    try:
        return text.first_line(text.decode(data))
    except text.Unusable as error:
        raise Refused(f"standard input: {error}; nothing was changed") from None


def _as_json(book: Book) -> str:
    """Return the users and tokens as JSON, without password hashes or token digests."""
    users = [{"name": each.name, "role": each.role, "made_at": each.made_at} for each in book.users]
    tokens = [
        {"id": each.id, "name": each.name, "role": each.role, "owner": each.owner, "expires_at": each.expires_at}
        for each in book.tokens
    ]
    return msgspec.json.encode({"users": users, "tokens": tokens}).decode()


def _list(book: Book, say: Callable[[str], None]) -> None:
    for user in book.users:
        say(f"{user.name:20} {user.role:10} since {_day(user.made_at)}")
    for token in book.tokens:
        ends = "until revoked" if token.expires_at is None else f"until {_day(token.expires_at)}"
        say(f"token {token.id:14} {token.role:10} {ends:18} {token.name} (by {token.owner})")
    if not book.users:
        say("No users yet: the controller creates the first one when it starts.")


def _day(at: float) -> str:
    return time.strftime("%Y-%m-%d", time.gmtime(at))
