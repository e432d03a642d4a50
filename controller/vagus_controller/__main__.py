"""Entry point of the `vagus-controller` command."""

from __future__ import annotations

import argparse
import os
import secrets
import sys
from collections.abc import Sequence
from pathlib import Path

from vagus_protocol import __version__
from vagus_protocol.signing import KEY_BYTES
from vagus_protocol.topics import is_name
from vagus_runtime import durable, examples, extras
from vagus_runtime.output import echo, handle_output_errors, is_output_error
from vagus_runtime.service_user import acting_as
from vagus_runtime.settings import read_toml

try:
    from vagus_controller.accounts import console
    from vagus_controller.config import Config
    from vagus_controller.joining import issued_keys
    from vagus_controller.joining.provision import exclusive, keys_file, provision
    from vagus_controller.maintenance import commands as maintenance
    from vagus_controller.models.records import Refused
    from vagus_controller.settings.loader import ConfigError, check_contents, load, load_fleet_key, read_fleet_key
    from vagus_install import docker
    from vagus_install.machine import InstallError
except ModuleNotFoundError as error:
    extras.exit_missing("vagus-controller", "controller", error)

DEFAULT_CONFIG = "/etc/vagus/controller.toml"
SERVICE_USER = "vagus-controller"
# Exit codes: 1 if the operation failed, 2 if the configuration or the command line is invalid.
EXIT_FAILED, EXIT_USAGE = 1, 2


@handle_output_errors("vagus-controller")
def main(arguments: Sequence[str] | None = None) -> int:
    options = _build_parser().parse_args(arguments)
    if options.version:
        echo(f"vagus-controller {__version__}")
        return 0
    if options.command is None:
        _build_parser().print_help()
        return EXIT_USAGE
    try:
        if options.command == "new-key":
            return _create_fleet_key(options.file)
        if options.command == "node-keys":
            return _write_node_keys(options)
        if options.command == "setup":
            return _set_up(options)
        if options.command == "provision":
            with exclusive(options.out):
                provision(load(options.config), options.out, options.addresses, echo)
            return 0
        if options.command == "uninstall":
            if docker.is_inside():
                raise Refused("to delete the container with all keys and history, run `docker compose down --volumes`")
            from vagus_install import commands, remove

            commands.uninstall(remove.ROLES, echo, check=options.check, yes=options.yes, keep_addresses=False)
            return 0
        if options.command == "example":
            sys.stdout.write(examples.text(Path(__file__).with_name("examples"), options.name))
            return 0
        if options.command == "check-config":
            return _check_config(options.config, files=not options.no_files)
        if options.command == "users":
            console.run(load(options.config).http, options, echo)
            return 0
        if options.command in maintenance.NAMES:
            return 0 if maintenance.run(options) else EXIT_FAILED
        return _run(options.config, load(options.config, files=True))
    except ConfigError as error:
        return _fail(str(error), EXIT_USAGE)
    except (InstallError, Refused) as error:
        return _fail(str(error), EXIT_FAILED)
    except OSError as error:
        if is_output_error(error):
            raise
        return _fail(f"{error.filename or ''}: {error.strerror or error}", EXIT_FAILED)
    except ModuleNotFoundError as error:
        extras.exit_missing("vagus-controller", "controller", error)
    except KeyboardInterrupt:
        return 130


def _build_parser() -> argparse.ArgumentParser:
    shared = argparse.ArgumentParser(add_help=False)
    shared.add_argument(
        "--config", type=Path, default=Path(DEFAULT_CONFIG), metavar="FILE", help="the settings (default: %(default)s)"
    )
    parser = argparse.ArgumentParser(
        prog="vagus-controller", description="Monitors the fleet and fails its traffic over between paths."
    )
    parser.add_argument("--version", action="store_true", help="print the version")
    commands = parser.add_subparsers(dest="command", title="commands")
    commands.add_parser("run", parents=[shared], help="run in the foreground, as systemd does")
    check = commands.add_parser("check-config", parents=[shared], help="report every error in the configuration")
    check.add_argument(
        "--no-files",
        action="store_true",
        help="do not open the referenced files (to check another machine's configuration)",
    )
    example = commands.add_parser("example", help="print example settings or a unit; without NAME, list them")
    example.add_argument("name", nargs="?", metavar="NAME", help="omit it to list the examples")
    new_key = commands.add_parser("new-key", help="generate a fleet key; never overwrites an existing file")
    new_key.add_argument("file", type=Path, metavar="FILE", help="where to write the key")
    node_keys = commands.add_parser(
        "node-keys", parents=[shared], help="derive each node's keys file from the fleet key"
    )
    node_keys.add_argument("nodes", nargs="+", metavar="NODE", help="the nodes' names")
    node_keys.add_argument(
        "--key-file", type=Path, metavar="FILE", help="use this fleet key instead of the configured one"
    )
    node_keys.add_argument(
        "--out", type=Path, metavar="DIR", help="write DIR/NODE.toml, mode 0600, instead of printing"
    )
    setup_parser = commands.add_parser(
        "setup", parents=[shared], help="set up or update a controller and broker on this machine"
    )
    setup_parser.add_argument(
        "fleet", nargs="?", metavar="FLEET", help="a new fleet's name, such as home; without it, as the settings say"
    )
    setup_parser.add_argument(
        "address", nargs="?", metavar="ADDRESS", help="host name or address at which nodes reach this machine"
    )
    setup_parser.add_argument(
        "--auto",
        action="store_true",
        help="instead of FLEET and ADDRESS: protect Tailscale's addresses, and add this machine as the first node",
    )
    mode = setup_parser.add_mutually_exclusive_group()
    mode.add_argument(
        "--monitor-only", action="store_true", help="only monitor: change no route, firewall rule or interface"
    )
    mode.add_argument("--enable-failover", action="store_true", help="turn failover on in a fleet that only monitors")
    setup_parser.add_argument(
        "--address",
        dest="public_address",
        default="",
        metavar="ADDRESS",
        help="with --auto or --enable-failover: where nodes reach this machine (default: detected)",
    )
    setup_parser.add_argument(
        "--node", default="", metavar="NAME", help="with --auto: this machine's node name (default: its host name)"
    )
    setup_parser.add_argument(
        "--keep-addresses",
        action="store_true",
        help="protect the nodes' Tailscale addresses and their pods; without it, nodes get service addresses",
    )
    setup_parser.add_argument(
        "--release",
        type=Path,
        default=Path(),
        metavar="DIR",
        help="release directory for nodes to install (default: this one)",
    )
    setup_parser.add_argument(
        "--backup-network", default="", metavar="NETWORK", help="use this instead of 10.87.0.0/24"
    )
    setup_parser.add_argument(
        "--broker",
        action="append",
        default=[],
        metavar="ADDRESS",
        help="address at which nodes reach the broker; repeatable",
    )
    setup_parser.add_argument(
        "--yes",
        action="store_true",
        help="open its ports in the firewall without asking; with --auto, also serve the page on the tailnet",
    )
    uninstall_parser = commands.add_parser(
        "uninstall", help="remove all of vagus from this machine, with keys and history"
    )
    uninstall_parser.add_argument("--check", action="store_true", help="only list what would be removed")
    uninstall_parser.add_argument("--yes", action="store_true", help="do not ask")
    provision_parser = commands.add_parser(
        "provision", parents=[shared], help="create keys, broker files and node files from the configuration"
    )
    provision_parser.add_argument(
        "addresses", nargs="*", metavar="ADDRESS", help="address at which nodes reach the broker"
    )
    provision_parser.add_argument(
        "--out", type=Path, default=Path("/etc/vagus"), metavar="DIR", help="where to write (default: %(default)s)"
    )
    maintenance.add_commands(commands, shared)
    users = commands.add_parser("users", help="manage the web page's users; works while the controller runs")
    console.add_commands(users, shared)
    return parser


def _run(file: Path, config: Config) -> int:
    from vagus_runtime import logs, memory

    with memory.importing():
        from vagus_controller.daemon import run

    logs.set_up(config.log_level, os.environ)
    return run(file, config, load_fleet_key(config))


def _check_config(path: Path, *, files: bool) -> int:
    config = load(path, files=files, reader=SERVICE_USER)
    if files:
        with acting_as(SERVICE_USER):
            if path == Path(DEFAULT_CONFIG):
                read_toml(path)
            load_fleet_key(config)
            check_contents(path, config)
    nodes = f"{len(config.nodes)} nodes" if config.nodes else "any node that the broker accepts"
    echo(f"{path}: valid: controller {config.name} of fleet {config.fleet}, {nodes}, mode {config.failover.mode}")
    return 0


def _create_fleet_key(file: Path) -> int:
    if os.path.lexists(file):
        return _fail(f"{file}: already exists; a new fleet key would lock out every node", EXIT_FAILED)
    durable.write(file, secrets.token_hex(KEY_BYTES).encode() + b"\n", owner=(0, 0))
    echo(f"{file}: new fleet key, mode 0600. Back it up on another machine.")
    return 0


def _write_node_keys(options: argparse.Namespace) -> int:
    for node in options.nodes:
        if not is_name(node):
            return _fail(f"{node!r} is not a valid node name", EXIT_USAGE)
    if options.key_file:
        key, salts = read_fleet_key(options.key_file), issued_keys.read(options.key_file)
        salts = issued_keys.listed_salts(salts, options.nodes, key)
    else:
        config = load(options.config)
        key = load_fleet_key(config)
        salts = issued_keys.read_salts(config, key, options.nodes)
    if options.out is not None:
        options.out.mkdir(mode=0o700, parents=True, exist_ok=True)
    for node in options.nodes:
        text = keys_file(key, node, salts.get(node, ""))
        if options.out is None:
            echo(text)
        else:
            durable.write(options.out / f"{node}.toml", text.encode(), owner=(0, 0))
            echo(f"{options.out / node}.toml")
    return 0


def _set_up(options: argparse.Namespace) -> int:
    from vagus_controller.maintenance import setup_command

    auto = options.auto or (options.monitor_only and not options.fleet)
    if options.fleet and (auto or options.enable_failover):
        flag = "--auto" if auto else "--enable-failover"
        return _fail(f"{flag} takes no FLEET or ADDRESS: give this machine's address with --address", EXIT_USAGE)
    if not auto and (options.node or (options.public_address and not options.enable_failover)):
        return _fail("--address and --node need --auto", EXIT_USAGE)
    describes_fleet = options.fleet or options.keep_addresses or options.backup_network
    if describes_fleet and not options.address and not auto:
        return _fail("a new fleet needs its name and this machine's address: setup FLEET ADDRESS", EXIT_USAGE)
    answers = setup_command.SetupAnswers(
        fleet=options.fleet or "",
        address=options.address or options.public_address,
        node=options.node,
        backup_network=options.backup_network,
        keep_addresses=options.keep_addresses,
        monitor_only=options.monitor_only,
        enable_failover=options.enable_failover,
        auto=auto,
        yes=options.yes,
    )
    setup_command.run(answers, options.broker, options.release.absolute(), options.config, _advise)
    return 0


def _advise(text: str) -> None:
    echo(docker.adapt(text))


def _fail(text: str, code: int) -> int:
    sys.stderr.write("".join(f"vagus-controller: {line}\n" for line in docker.adapt(text).splitlines()))
    return code


if __name__ == "__main__":
    sys.exit(main())
