"""The `vagus-agent` command. Each subcommand imports only what it needs, to keep the running agent small."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from time import monotonic

from vagus_protocol import __version__
from vagus_runtime import lazy

# The agent's libraries import the modules below, but the agent rarely or never uses them. Each module is therefore
# loaded only on first use.
lazy.postpone(
    "argparse",  # a plain `run` has nothing to parse
    "urllib.request",  # paho imports it for proxies; it pulls in http and email
    "bz2",  # netfilter/host.py imports shutil, which checks whether bz2 and lzma are available
    "lzma",
    "pickle",  # grpc imports it
    "msgspec.inspect",
    "msgspec.toml",
    "msgspec.yaml",
    "asyncio.sslproto",  # only HTTPS service checks need it
    "grpc.aio",
    "tenacity",  # etcd3 imports it for its locks
    "google.protobuf.text_",
)
# pyroute2's `__init__` imports every netlink protocol, which takes 5 MB. The agent needs only the routing rules.
lazy.postpone_init("pyroute2")
lazy.import_without("msgspec", "typing_extensions")

import argparse  # noqa: E402

from vagus_agent.base.settings.loader import ConfigError, check_contents, load, load_keys  # noqa: E402
from vagus_agent.config import Config  # noqa: E402
from vagus_protocol.path_names import OVERLAY, name_overlay  # noqa: E402
from vagus_protocol.phrases import count  # noqa: E402
from vagus_runtime.output import echo, handle_output_errors  # noqa: E402
from vagus_runtime.service_user import acting_as  # noqa: E402
from vagus_runtime.settings import read_toml  # noqa: E402

DEFAULT_CONFIG = "/etc/vagus/agent.toml"
SERVICE_USER = "vagus-agent"
# Exit codes: 1 if the operation failed, 2 if the configuration or the command line is invalid.
EXIT_FAILED, EXIT_USAGE = 1, 2
# The capability bit that is required to change routes; see capabilities(7).
_CAP_NET_ADMIN = 12


@handle_output_errors("vagus-agent")
def main(arguments: Sequence[str] | None = None) -> int:
    if list(sys.argv[1:] if arguments is None else arguments) == ["run"]:
        return _run(Path(DEFAULT_CONFIG))
    options = _build_parser().parse_args(arguments)
    if options.version:
        echo(f"vagus-agent {__version__}")
        return 0
    if options.command is None:
        _build_parser().print_help()
        return EXIT_USAGE
    if options.command == "routes" and options.action == "clear" and not _can_change_routes():
        return _fail("changing routes requires root: run this with sudo", EXIT_FAILED)
    try:
        if options.command == "example":
            from vagus_runtime import examples

            sys.stdout.write(examples.text(Path(__file__).with_name("examples"), options.name))
            return 0
        if options.command == "check-config":
            return _check_config(options.config, files=not options.no_files)
        if options.command in ("upgrade", "rollback"):
            from vagus_agent.upgrade import commands

            return commands.run(options)
        if options.command in ("setup", "discover", "enforce-access", "uninstall"):
            return _run_install_command(options)
        if options.command == "bug-report":
            return _write_bug_report(options.config, options.file)
        if options.command == "fall-back":
            return _fall_back(options.config)
        if options.command == "run":
            return _run(options.config)
        config = _load(options.config, files=False)
        if options.command == "tunnel":
            return _run_tunnel_command(config, options.action)
        if config.roster is not None:
            from vagus_agent.uplink.membership import with_roster

            config = with_roster(config)
        from vagus_agent.links.pods.pod_watch import with_pods
        from vagus_agent.uplink.claim_guard import saved_refusals
        from vagus_agent.uplink.claims import without_refused
        from vagus_agent.uplink.subnet_service import with_subnets

        config = without_refused(with_subnets(with_pods(config)), saved_refusals(config))
        if options.command == "restore-access":
            return _restore_access(config)
        if options.command == "doctor":
            from vagus_agent.diagnostics import doctor

            return doctor.run(config, json=options.json, verbose=options.verbose)
        from vagus_agent.diagnostics import routes_command

        if options.action == "show":
            return routes_command.show(config, json=options.json)
        return routes_command.clear(config, overrides_only=options.overrides_only, json=options.json)
    except ConfigError as error:
        return _fail(str(error), EXIT_USAGE)
    except KeyboardInterrupt:
        return 130


_EXAMPLES = """examples:
  sudo vagus-agent doctor         find out why this node cannot fail over
  sudo vagus-agent routes show    see which path each peer's traffic takes
  sudo vagus-agent check-config   check the settings after you edit them

For the options of a command, run vagus-agent COMMAND --help."""


def _build_parser() -> argparse.ArgumentParser:
    shared = argparse.ArgumentParser(add_help=False)
    shared.add_argument(
        "--config", type=Path, default=Path(DEFAULT_CONFIG), metavar="FILE", help="the settings (default: %(default)s)"
    )
    json_option = argparse.ArgumentParser(add_help=False, parents=[shared])
    json_option.add_argument("--json", action="store_true", help="print one JSON object")
    confirm_options = argparse.ArgumentParser(add_help=False)
    confirm_options.add_argument("--check", action="store_true", help="only list what would change")
    confirm_options.add_argument("--yes", action="store_true", help="do not ask for confirmation")
    parser = argparse.ArgumentParser(
        prog="vagus-agent",
        description="Monitors this node's links, and moves its traffic to a backup when one fails.",
        epilog=_EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--version", action="store_true", help="print the version")
    commands = parser.add_subparsers(dest="command", title="commands", metavar="COMMAND")

    doctor = _add_command(commands, "doctor", "check this node's health, and whether it can fail over", json_option)
    doctor.add_argument("-v", "--verbose", action="store_true", help="show every finding, and the checks that passed")
    routes = _add_command(commands, "routes", "show or remove this agent's routes and rules")
    actions = routes.add_subparsers(dest="action", title="commands", required=True)
    _add_command(actions, "show", "list what vagus has installed, and what is missing", json_option)
    clear = _add_command(actions, "clear", "remove vagus's routes, rules and firewall changes", json_option)
    clear.add_argument(
        "--overrides-only", action="store_true", help="remove only the routes that keep traffic on the backup"
    )
    check = _add_command(commands, "check-config", "report every error in the settings", shared)
    check.add_argument(
        "--no-files",
        action="store_true",
        help="do not open the files that the settings name, such as keys; use this for another machine's settings",
    )
    bug = _add_command(commands, "bug-report", "collect settings, state and logs, without secrets", shared)
    report = Path("vagus-agent-report.txt")
    bug.add_argument("file", type=Path, nargs="?", default=report, metavar="FILE", help=f"default: {report}")
    example = _add_command(commands, "example", "print example settings or a systemd unit")
    example.add_argument("name", nargs="?", metavar="NAME", help="omit it to list the examples")

    upgrade = _add_command(commands, "upgrade", "install the controller's release, and restart the agent", shared)
    upgrade.add_argument(
        "--controller",
        default="",
        metavar="HOST[:PORT]",
        help="where to download the release (default: the brokers' hosts, port 8119)",
    )
    remote = upgrade.add_mutually_exclusive_group()
    remote.add_argument("--allow-remote", action="store_true", help="let the controller upgrade this node")
    remote.add_argument("--deny-remote", action="store_true", help="stop allowing upgrades from the controller")
    remote.add_argument("--add-etcd", action="store_true", help="only add the etcd client to the installed release")
    remote.add_argument("--follow", action="store_true", help="wait for upgrade orders (vagus-upgrade.service does)")
    _add_command(commands, "rollback", "return to the previous release, and restart the agent")
    setup = _add_command(commands, "setup", "install and start the units that the settings need", confirm_options)
    setup.add_argument(
        "--enable-failover", action="store_true", help="add the backup to a node that only monitors, as systemd does"
    )
    setup.add_argument(
        "--repair-tailscale",
        action=argparse.BooleanOptionalAction,
        help="let vagus restart a stuck tailscaled, or stop that; on an installed node, nothing else changes",
    )
    setup.add_argument(
        "--watch-containers",
        action=argparse.BooleanOptionalAction,
        help="add or remove the helper for containers and user services; on an installed node, nothing else changes",
    )
    setup.add_argument(
        "--watch-disks",
        action=argparse.BooleanOptionalAction,
        help="add or remove the helper that reads the disks' health; on an installed node, nothing else changes",
    )
    setup.add_argument(
        "--read-private-pages",
        action=argparse.BooleanOptionalAction,
        help="let checks search private pages for a text, or stop that; on an installed node, nothing else changes",
    )
    _add_command(commands, "enforce-access", "apply the tailnet's access rules to the backup")
    uninstall = _add_command(commands, "uninstall", "remove the agent and undo its changes", confirm_options)
    uninstall.add_argument("--keep-addresses", action="store_true", help="keep the service addresses and their units")

    _add_command(commands, "run", "run the agent in the foreground, as systemd does", shared)
    _add_command(commands, "discover", "look for etcd and k3s now, without waiting for the timer")
    _add_command(commands, "restore-access", "install the saved access rules, as systemd does", shared)
    _add_command(commands, "fall-back", "return to Tailscale while no agent runs, as systemd does", shared)
    tunnel = _add_command(commands, "tunnel", "create or remove the backup's WireGuard interfaces")
    tunnel_actions = tunnel.add_subparsers(dest="action", title="commands", required=True)
    _add_command(tunnel_actions, "up", "create the interfaces, or update them to match the settings", shared)
    _add_command(tunnel_actions, "down", "remove the interfaces", shared)
    return parser


def _add_command(
    commands: argparse._SubParsersAction[argparse.ArgumentParser],
    name: str,
    summary: str,
    *parents: argparse.ArgumentParser,
) -> argparse.ArgumentParser:
    return commands.add_parser(name, parents=parents, help=summary, description=f"{summary[0].upper()}{summary[1:]}.")


def _load(file: Path, *, files: bool) -> Config:
    config = load(file, files=files)
    name_overlay(tailscale=config.tailscale is not None and config.tailscale.path == OVERLAY)
    return config


def _run(file: Path) -> int:
    """Run the agent, and end the process. Return only if the agent cannot start."""
    began = monotonic()
    try:
        config = _load(file, files=True)
        from vagus_agent.daemon import run
        from vagus_runtime import logs

        logs.set_up(config.log_level, os.environ)
        code = run(file, config, load_keys(config), monotonic() - began)
    except ConfigError as error:
        return _fail(str(error), EXIT_USAGE)
    except KeyboardInterrupt:
        return 130
    # The state is saved and the log is flushed. Python would now free every object, which takes longer than the stop.
    os._exit(code)


def _run_install_command(options: argparse.Namespace) -> int:
    from vagus_install import commands
    from vagus_install.machine import InstallError

    try:
        if options.command == "setup":
            commands.set_up_node(
                echo,
                check=options.check,
                yes=options.yes,
                enable_failover=options.enable_failover,
                repair_tailscale=options.repair_tailscale,
                watch_containers=options.watch_containers,
                watch_disks=options.watch_disks,
                read_private_pages=options.read_private_pages,
            )
        elif options.command == "discover":
            commands.discover(echo)
        elif options.command == "enforce-access":
            commands.enforce_access(echo)
        else:
            keep = options.keep_addresses
            commands.uninstall(["node"], echo, check=options.check, yes=options.yes, keep_addresses=keep)
    except (InstallError, OSError) as error:
        return _fail(str(error), EXIT_FAILED)
    return 0


def _write_bug_report(settings: Path, file: Path) -> int:
    from vagus_agent.diagnostics import bug_report

    try:
        bug_report.collect(settings.absolute(), file, echo)
    except OSError as error:
        return _fail(f"{file} cannot be written: {error.strerror}. Name another file", EXIT_FAILED)
    return 0


def _run_tunnel_command(config: Config, action: str) -> int:
    from vagus_agent.failover.access import table
    from vagus_agent.failover.wireguard import interface

    if not _can_change_routes():
        return _fail("changing interfaces requires root: run this with sudo", EXIT_FAILED)
    try:
        interface.run(config, action, echo)
    except OSError as error:
        return _fail(f"tunnel {action}: {error.strerror or error}", EXIT_FAILED)
    if action == "down":
        # The access rules match only the tunnels, so a table that cannot be removed does no harm.
        with suppress(OSError):
            table.remove()
    return 0


def _restore_access(config: Config) -> int:
    from vagus_agent.diagnostics import access_rules

    if not _can_change_routes():
        return _fail("changing the access rules requires root: run this with sudo", EXIT_FAILED)
    try:
        echo(access_rules.restore(config))
    except OSError as error:
        remedy = "Start the agent, or close the backup with `sudo systemctl stop vagus-tunnel`"
        return _fail(f"cannot restore the access rules: {error.strerror or error}. {remedy}", EXIT_FAILED)
    return 0


def _fall_back(file: Path) -> int:
    from vagus_agent.base.kernel.routes import SteeringError
    from vagus_agent.diagnostics import fallback_command

    if not _can_change_routes():
        return _fail("changing routes requires root: run this with sudo", EXIT_FAILED)
    try:
        fallback_command.run(file, echo)
    except SteeringError as error:
        return _fail(str(error), EXIT_FAILED)
    return 0


def _check_config(path: Path, *, files: bool) -> int:
    config = load(path, files=files, reader=SERVICE_USER)
    if files:
        with acting_as(SERVICE_USER):
            if path == Path(DEFAULT_CONFIG):
                read_toml(path)
            load_keys(config)
            check_contents(path, config)
    # The peers in the file say little if the agent learns more from the controller.
    peers = "peers from the controller" if config.roster is not None else count(len(config.peers), "peer")
    echo(f"{path}: valid: node {config.node} of fleet {config.fleet}")
    echo(f"  {peers}; paths: {', '.join(p.name for p in config.paths)}")
    if config.etcd is not None:
        from vagus_agent.collectors import etcd

        if import_error := etcd.import_error():
            # Do not fail the check: without the etcd library, the agent still runs and reports etcd as unknown.
            sys.stderr.write(f"vagus-agent: note: etcd: this node's member cannot be monitored: {import_error}\n")
    return 0


def _can_change_routes() -> bool:
    for line in Path("/proc/self/status").read_text().splitlines():
        if line.startswith("CapEff:"):
            return bool(int(line.split()[1], 16) >> _CAP_NET_ADMIN & 1)
    return os.geteuid() == 0


def _fail(text: str, code: int) -> int:
    sys.stderr.write("".join(f"vagus-agent: {line}\n" for line in text.splitlines()))
    return code


if __name__ == "__main__":
    sys.exit(main())
