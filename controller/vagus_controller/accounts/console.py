"""Implements `vagus-controller users`, which manages accounts from a shell on the controller's machine.

The command also works while the controller runs. Anyone who can write to the accounts file may use the command.
"""

from __future__ import annotations

import argparse
import errno
import getpass
import secrets
import sys
import time
from collections.abc import Callable
from pathlib import Path

import msgspec

from vagus_controller.accounts import model, root_link
from vagus_controller.accounts.files import AccountsFile
from vagus_controller.accounts.model import Accounts, User
from vagus_controller.accounts.passwords import hash_password
from vagus_controller.config import HttpConfig
from vagus_controller.models.records import Refused
from vagus_runtime import text
from vagus_runtime.settings import read_line


def add_commands(users: argparse.ArgumentParser, shared: argparse.ArgumentParser) -> None:
    commands = users.add_subparsers(dest="what", required=True, title="commands")
    listing = commands.add_parser("list", parents=[shared], help="list users and API tokens")
    listing.add_argument("--json", action="store_true", help="print one JSON object; times are Unix timestamps")
    for command_name, help_text in (
        ("add", "add a user; prompts for the password, or reads it from standard input"),
        ("set-password", "change a password and end the user's sessions; prompts, or reads standard input"),
        ("set-role", "change a user's role"),
        ("remove", "remove a user, including sessions and API tokens"),
    ):
        command = commands.add_parser(command_name, parents=[shared], help=help_text)
        command.add_argument("name", metavar="NAME", help="the username")
        if command_name in ("add", "set-role"):
            command.add_argument("--role", choices=["viewer", "operator"], required=True, help="a viewer can only read")
    revoke = commands.add_parser("revoke-token", parents=[shared], help="revoke an API token; `list` shows their ids")
    revoke.add_argument("name", metavar="ID", help="the token's ID")
    commands.add_parser("sign-in-link", parents=[shared], help="print a link that signs you in once, as an operator")


def run(http: HttpConfig, options: argparse.Namespace, echo: Callable[[str], None]) -> None:
    """Run a `users` subcommand. Raises `Refused`, `ConfigError` or `OSError`."""
    if options.what == "sign-in-link":
        code = root_link.make_code(read_line(Path(http.token_file), secret=True), time.time())
        echo(f"Open one of these links within {root_link.LIFETIME_S // 60} minutes. Only the first visit signs in.")
        for url in dict.fromkeys(filter(None, (http.url, http.lan_url, http.ssh_tunnel(None).url))):
            echo(f"  {url}{root_link.PATH}?code={code}")
        return
    if options.what in ("add", "set-password") and not http.allows_passwords:
        raise Refused(f"{model.PASSWORDS_OFF}. To get in without it, run `sudo vagus-controller users sign-in-link`")
    file = AccountsFile(http.accounts)
    if options.what == "list":
        accounts = file.read()
        if options.json:
            echo(_as_json(accounts))
        else:
            _print_accounts(accounts, echo)
        return
    if options.what in ("add", "set-password", "remove") and http.password_file and options.name == model.FIRST_USER:
        remedy = "remove that setting first" if options.what == "remove" else "change it there, and restart"
        raise Refused(f"the password of {options.name} is set in {http.password_file}: {remedy}")
    if options.what in ("add", "set-password"):
        problem = model.username_error(options.name) or ("" if file.exists() else _first_start_error(options))
        if problem:
            raise Refused(problem)
    try:
        change, summary = _build_change(options, file)
        file.change(change)
    except KeyError as error:
        raise Refused(f"{error.args[0]!r} not found; see `sudo vagus-controller users list`") from None
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT, errno.EROFS):
            raise
        raise Refused(
            f"{file.path}: nothing was changed: {error.strerror}. Free some space or check the disk, and try again"
        ) from None
    echo(f"{file.path}: {summary}")


def _first_start_error(options: argparse.Namespace) -> str:
    """Return an error message if this command needs an existing accounts file, otherwise "".

    The daemon creates the first operator only if the file is missing. If a viewer were added first, the file would
    exist, and no operator would ever be created.
    """
    if options.what == "set-password" or options.role == "viewer":
        return "there are no users yet: start the controller once, or create an operator with `add`"
    return ""


def _build_change(options: argparse.Namespace, file: AccountsFile) -> tuple[Callable[[Accounts], Accounts], str]:
    name: str = options.name
    if options.what == "revoke-token":
        return (lambda accounts: model.revoke_token(accounts, name)), f"token {name} revoked"
    if options.what == "remove":
        return (lambda accounts: model.remove_user(accounts, name)), f"{name} removed"
    if options.what == "set-role":
        return (lambda accounts: model.change_user(accounts, name, role=options.role)), f"{name} is now {options.role}"
    if options.what == "set-password":
        file.read().require_user(name)
    password_hash, serial = hash_password(_prompt_password(name)), secrets.token_hex(8)
    if options.what == "set-password":
        return (
            lambda accounts: model.change_user(accounts, name, password=password_hash, serial=serial)
        ), f"password of {name} changed"
    user = User(name=name, role=options.role, password=password_hash, serial=serial, made_at=time.time())
    return (lambda accounts: model.add_user(accounts, user)), f"{name} created as {options.role}"


def _prompt_password(name: str) -> str:
    if sys.stdin.isatty():
        password = getpass.getpass(f"New password for {name}: ")
        if password != getpass.getpass("Again: "):
            raise Refused("the passwords do not match; nothing was changed")
    else:
        password = _read_stdin_line()
    if problem := model.password_error(password, name):
        raise Refused(f"{problem}; nothing was changed")
    return password


def _read_stdin_line() -> str:
    """Return the first line of standard input. The input may be a file from a text editor, for example in UTF-16."""
    try:
        return text.first_line(text.decode(sys.stdin.buffer.read(text.MAX_BYTES)))
    except text.UnusableFile as error:
        raise Refused(f"standard input: {error}; nothing was changed") from None


def _as_json(accounts: Accounts) -> str:
    """Return the users and tokens as JSON, without password hashes or token digests."""
    users = [{"name": entry.name, "role": entry.role, "made_at": entry.made_at} for entry in accounts.users]
    tokens = [
        {"id": entry.id, "name": entry.name, "role": entry.role, "owner": entry.owner, "expires_at": entry.ends_at}
        for entry in accounts.tokens
    ]
    return msgspec.json.encode({"users": users, "tokens": tokens}).decode()


def _print_accounts(accounts: Accounts, echo: Callable[[str], None]) -> None:
    for user in accounts.users:
        echo(f"{user.name:20} {user.role:10} since {_format_date(user.made_at)}")
    for token in accounts.tokens:
        expiry = "until revoked" if token.ends_at is None else f"until {_format_date(token.ends_at)}"
        echo(f"token {token.id:14} {token.role:10} {expiry:18} {token.name} (by {token.owner})")
    if not accounts.users:
        echo("No users yet: the controller creates the first one when it starts.")


def _format_date(at: float) -> str:
    return time.strftime("%Y-%m-%d", time.gmtime(at))
