"""Makes the web page reachable from the tailnet and the LAN, and explains how to open it and sign in."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit

from vagus_controller.accounts.files import AccountsFile, first_password_file
from vagus_controller.accounts.model import FIRST_USER
from vagus_controller.accounts.passwords import verify_password
from vagus_controller.config import Config, HttpConfig
from vagus_controller.maintenance import machine, own_address
from vagus_controller.settings.loader import ConfigError, load
from vagus_install import consent, docker, survey, toml_text
from vagus_install.apply import InstallChange, InstallRun
from vagus_install.system import LocalSystem
from vagus_protocol.tailscale import needs_tailscale
from vagus_runtime.settings import read_line, read_text


def tailscale_address(system: LocalSystem) -> str:
    """Return this machine's Tailscale IPv4 address, or "" if it has none."""
    addresses = survey.addresses(system).get(survey.TAILSCALE_INTERFACE, ())
    return next((address for address in addresses if ":" not in address), "")


def update_url(run: InstallRun, config: Config, settings: Path, confirm: consent.Confirm) -> Config:
    """Point `http.url` at this machine's Tailscale address if the user agrees, and return the resulting settings.

    A page that is already on the tailnet follows a new Tailscale address without a question, for example after a
    restore on another machine. Settings that expose the page in any other way are left alone.
    """
    http, address = config.http, tailscale_address(run.system)
    if not address or not http.is_local_only:
        return config
    url = f"http://{address}:{http.port}"
    if http.tailnet_address:
        if http.tailnet_address in survey.addresses(run.system).get(survey.TAILSCALE_INTERFACE, ()):
            return config
    elif http.url or not confirm(
        f"The web page can be served at {url} for your laptop and phone.\n"
        "Only devices in your tailnet can connect, and they need a password.\n"
        "Serve the page on your tailnet?"
    ):
        return config
    run.record_change(InstallChange("update", f"{settings}: http.url = {url}"))
    machine.write_settings(settings, toml_text.set_values(read_text(settings), "http", {"url": url}))
    return load(settings)


def update_lan_address(run: InstallRun, config: Config, settings: Path, confirm: consent.Confirm) -> Config:
    """Offer to serve the page on a private LAN, and return the resulting settings.

    An address that this machine no longer has is replaced or removed. The user is asked again in that case, because the
    machine may be in another LAN now. In Docker, setup runs at each start and cannot ask, so the page follows the
    address that the user has given.
    """
    http = config.http
    if not http.is_local_only or any(http.lan_address in own for own in survey.addresses(run.system).values()):
        return config
    if docker.is_inside() and not run.system.json("ip", "-4", "-json", "route", "show", "default"):
        # The container can start before DHCP has answered.
        return config
    address = own_address.home_address(run.system)
    was_served = docker.is_inside() and bool(http.lan_address)
    follows = was_served and config.join is not None and config.join.address == address
    if (
        address
        and not follows
        and not confirm(
            f"While Tailscale is down, a phone could open http://{address}:{http.port}.\n"
            "Every device on this LAN could then reach the sign-in page, and your password\n"
            "would cross the LAN unencrypted.\n"
            "Serve the page on your LAN too?"
        )
    ):
        # The next boot may bring the earlier address back.
        address = http.lan_address if was_served else ""
    if address == http.lan_address:
        return config
    run.record_change(InstallChange("update", f"{settings}: http.lan_address = {address or 'none'}"))
    machine.write_settings(
        settings, toml_text.set_values(read_text(settings), "http", {"lan_address": address or None})
    )
    return load(settings)


def instructions(system: LocalSystem, config: Config) -> str:
    """Return the text with which setup ends: the page's link, how to sign in, and the SSH tunnel."""
    http = config.http
    host = config.join.address if config.join is not None else os.uname().nodename
    login = f"{os.environ.get('SUDO_USER') or ('USER' if docker.is_inside() else 'root')}@{host}"
    tunnel = f"  ssh -L {http.port}:{urlsplit(http.local_url).netloc} {login}"
    tunnel_url = f"http://127.0.0.1:{http.port}"
    if http.url:
        where = "on any device in your tailnet" if http.tailnet_address else "in your browser"
        blocks = [
            f"Open the web page {where}:\n  {http.url}",
            _sign_in_text(http),
        ]
        if not (needs_tailscale(host) or http.lan_url):
            blocks.append(f"If Tailscale is down, run this on your computer and open {tunnel_url}:\n{tunnel}")
    elif http.lan_url and not tailscale_address(system):
        blocks = [f"Open the web page on any device in this LAN:\n  {http.lan_url}", _sign_in_text(http)]
    else:
        blocks = [
            f"To open the web page, run this on your computer and go to {tunnel_url}:\n{tunnel}",
            _sign_in_text(http),
        ]
        if http.is_local_only and (tailscale_address(system) or own_address.home_address(system)):
            blocks.append("To open it from your phone, run this and answer yes:\n  sudo vagus-controller setup")
    if http.lan_url and http.lan_url not in blocks[0]:
        blocks.append(f"On this LAN, the page also opens while Tailscale is down:\n  {http.lan_url}")
    if config.join is not None:
        blocks.append('To add a node, choose "Add node" on the page, or run:\n  sudo vagusctl nodes add NAME')
    return "\n\n".join(blocks)


def _sign_in_text(http: HttpConfig) -> str:
    if not http.allows_passwords:
        return "Sign in with your OpenID provider, or with a link from:\n  sudo vagus-controller users sign-in-link"
    if http.password_file:
        return f"Sign in as {FIRST_USER} with the password in {http.password_file}."
    accounts = AccountsFile(http.accounts)
    try:
        users = accounts.read().users
    except ConfigError as error:
        return f"Nobody can sign in: {error}"
    operators = {user.name: user for user in users if user.role == "operator"}
    if not operators:
        return "To sign in, create a user:\n  sudo vagus-controller users add NAME --role operator"
    user = operators.get(FIRST_USER) or next(iter(operators.values()))
    password = _first_password(accounts.first_password_path, user.password)
    if password and docker.is_inside():
        # This text goes to Docker's log, which is often copied to other machines.
        return f"Sign in as {user.name}. To see the password:\n  {docker.EXEC} cat {accounts.first_password_path}"
    return (
        f"Sign in as {user.name} with {f'the password {password}' if password else 'your password.'}\n"
        f"To set a new password:\n  sudo vagus-controller users set-password {user.name}"
    )


def delete_wrong_first_password(http: HttpConfig) -> None:
    """Delete the password that this machine has generated, if a restore has brought other accounts."""
    accounts = AccountsFile(http.accounts)
    with suppress(ConfigError):
        user = accounts.read().find_user(FIRST_USER) if accounts.first_password_path.exists() else None
        if user is None or not _first_password(accounts.first_password_path, user.password):
            first_password_file(http.accounts).delete()


def _first_password(file: Path, password_hash: str) -> str:
    """Return the password that the controller generated at its first start, or "" if it is gone or no longer valid."""
    try:
        password = read_line(file)
    except ConfigError:
        return ""
    return password if verify_password(password, password_hash) else ""
