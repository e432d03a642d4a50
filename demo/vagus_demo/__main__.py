"""The `vagus-demo` command: runs a real fleet with its web page, and offers a prompt for injecting failures."""

from __future__ import annotations

import argparse
import importlib.util
import io
import json
import os
import shlex
import shutil
import signal
import socket
import sys
import tempfile
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from vagus_demo import prompt
from vagus_demo.fleet import DemoFleet, StartupError
from vagus_protocol import __version__
from vagus_runtime import extras

# The port on which vagusctl expects a controller by default.
DEFAULT_PORT: Final = 8118

DESCRIPTION = f"""\
Runs a real vagus fleet on this machine: an MQTT broker, the controller with its page, and three agents with two
networks between them. It needs neither root nor any setup, and leaves nothing behind.

At its prompt:
{prompt.HELP}"""


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        prog="vagus-demo", description=DESCRIPTION, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--version", action="version", version=f"vagus-demo {__version__}")
    parser.add_argument(
        "--port",
        type=int,
        default=0,
        help=f"port of the web page on 127.0.0.1 (default: {DEFAULT_PORT}, or any free port)",
    )
    parser.add_argument(
        "--once", action="store_true", help="cut the simulated Tailscale once, print the failover time, and exit"
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the measurements to this file")
    options = parser.parse_args(arguments)
    if options.json is not None and not options.json.parent.is_dir():
        parser.error(f"--json {options.json}: directory {options.json.parent} does not exist")
    if not 0 <= options.port <= 65535:
        parser.error(f"--port {options.port}: must be between 1 and 65535")
    return run(port=options.port, once=options.once, json_file=options.json)


def run(*, port: int, once: bool, json_file: Path | None) -> int:
    """Run the demo and return its exit code. All child processes and temporary files are cleaned up first."""
    if importlib.util.find_spec("amqtt") is None:
        return _fail(f"the demo component is not installed; {extras.remedy('demo')}")
    if isinstance(sys.stdout, io.TextIOWrapper):
        # Print "?" instead of crashing if the terminal's encoding has no arrow characters.
        sys.stdout.reconfigure(errors="replace")
    _install_signal_handlers()
    try:
        with _open_listener(port) as listener, tempfile.TemporaryDirectory(prefix="vagus-demo-") as directory:
            fleet = DemoFleet(Path(directory), listener)
            try:
                return _run_fleet(fleet, once=once, json_file=json_file)
            except StartupError as error:
                sys.stderr.write(fleet.logs())
                return _fail(f"{error}; see the logs above")
            finally:
                for signum in _STOP_SIGNALS:
                    # Ignore further signals, so that a second Ctrl-C cannot interrupt the cleanup.
                    signal.signal(signum, signal.SIG_IGN)
                fleet.close()
    except OSError as error:
        return _fail(": ".join(str(part) for part in (error.filename, error.strerror or error) if part))
    except KeyboardInterrupt:
        return 128 + signal.SIGINT


def _run_fleet(fleet: DemoFleet, *, once: bool, json_file: Path | None) -> int:
    started_at = time.monotonic()
    nodes = "one node" if fleet.obstacle else f"the nodes {', '.join(fleet.nodes)}"
    _echo(f"Starting vagus {__version__} on this machine, with {nodes} …")
    fleet.start()
    steps = [prompt.DemoStep("fleet is up", time.monotonic() - started_at)]
    _echo(
        "The node is reporting.\n"
        if fleet.obstacle
        else "Every pair of nodes is connected by a simulated Tailscale and by a backup.\n"
    )
    _print_instructions(fleet)
    if once and fleet.networks is not None:
        steps.append(prompt.measure_failover(fleet))
        _echo("vagus moved every pair to its backup." if steps[-1].passed else "FAILED: some pairs did not move.")
    passed = all(step.passed for step in steps)
    if json_file is not None:
        json_file.write_text(json.dumps({"held": passed, "steps": [step.as_json() for step in steps]}, indent=2) + "\n")
    if not once:
        if _is_interactive():
            prompt.run_prompt(fleet)
        else:
            _echo("Press Ctrl-C to stop.")
            threading.Event().wait()
    return 0 if passed else 1


def _print_instructions(fleet: DemoFleet) -> None:
    _echo(f"Web page: {fleet.url}  (user operator, password {fleet.password})")
    if server := os.environ.get("SSH_CONNECTION", "").split()[2:3]:
        port = fleet.url.rpartition(":")[2]
        _echo(f"From another machine, first run: ssh -L {port}:127.0.0.1:{port} {server[0]}")
    sibling = Path(sys.executable).with_name("vagusctl")
    vagusctl = "vagusctl" if shutil.which("vagusctl") == str(sibling) else shlex.quote(str(sibling))
    _echo(f"In another terminal:\n  export VAGUS_URL={fleet.url} VAGUS_TOKEN={fleet.token}\n  {vagusctl} status")
    if fleet.networks is None:
        _echo(
            f"Cannot create network namespaces on this system ({fleet.obstacle}),\n"
            "so the demo runs a single node. Its load and charts are real, but there is no\nlink to fail over."
        )
    _echo("")


def _is_interactive() -> bool:
    """Return whether the demo can show its prompt on a terminal.

    A background job cannot, because the kernel suspends a background job that reads from its terminal.
    """
    if not os.isatty(0):
        return False
    try:
        return os.tcgetpgrp(0) == os.getpgrp()
    except OSError:
        # Standard input is not our controlling terminal (for example under `su -c`), so reading it cannot suspend this
        # process.
        return True


def _open_listener(port: int) -> socket.socket:
    """Open the listening socket for the web page. Raises OSError."""
    for candidate in (port,) if port else (DEFAULT_PORT, 0):
        try:
            return socket.create_server(("127.0.0.1", candidate))
        except OSError as error:
            if port:
                raise OSError(
                    f"--port {port}: {os.strerror(error.errno or 0)}; choose another port, or omit the option"
                ) from None
    raise OSError("no free port on 127.0.0.1")


_STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def _install_signal_handlers() -> None:
    """Make Ctrl-C, SIGTERM and SIGHUP stop the demo and all its child processes.

    A shell script starts its background jobs with SIGINT ignored, so Ctrl-C would never stop such a demo. The SIGINT
    handler is therefore always installed. Other ignored signals stay ignored, for example SIGHUP under nohup.
    """
    signal.signal(signal.SIGINT, signal.default_int_handler)
    for signum in _STOP_SIGNALS[1:]:
        if signal.getsignal(signum) is not signal.SIG_IGN:
            signal.signal(signum, lambda received, _: sys.exit(128 + received))


def _echo(text: str) -> None:
    prompt.echo(text)


def _fail(text: str) -> int:
    sys.stderr.write(f"vagus-demo: {text}\n")
    return 1


if __name__ == "__main__":
    sys.exit(main())
