"""`vagusctl may-reboot`, which tells a script whether a node may go down."""

from __future__ import annotations

import time
from typing import Annotated, Final
from urllib.parse import quote

import typer
from rich.console import Console

from vagus_controller.ctl.client import EXIT_FAILED, EXIT_UNREACHABLE, ApiClient, CtlError, decode
from vagus_controller.ctl.output import new_console, show
from vagus_controller.ctl.prose import print_wrapped
from vagus_controller.models.survival import CONFIRM_REBOOT_S, TOO_FEW_MEMBERS, RebootView

DEFAULT_TIMEOUT: Final = "15m"
Wait = Annotated[bool, typer.Option("--wait", help="Wait until the node may go down.")]
Timeout = Annotated[
    str | None, typer.Option("--timeout", metavar="DURATION", help=f"How long to wait. Default: {DEFAULT_TIMEOUT}.")
]

_POLL_S: Final = 2.0
_EXIT: Final = {"yes": 0, "no": EXIT_FAILED, "unknown": EXIT_UNREACHABLE}
_HEADLINES: Final = {
    "yes": "{} may reboot now.",
    "no": "{} must not reboot now.",
    "unknown": "vagus cannot tell whether {} may reboot.",
}


def ask(client: ApiClient, node: str, wait_s: float, *, json: bool) -> None:
    """Print the answer, and exit with its status. For up to `wait_s` seconds, ask again until the answer is "yes"."""
    client.set_timeout(2 * CONFIRM_REBOOT_S)
    deadline, printed = time.monotonic() + wait_s, ""
    while True:
        try:
            data = client.request("GET", f"/nodes/{quote(node, safe='')}/may-reboot")
        except CtlError as error:
            # The controller is away while its own node reboots.
            if error.code != EXIT_UNREACHABLE or time.monotonic() >= deadline:
                raise
            obstacle = "The controller does not answer."
        else:
            view = decode(data, RebootView)
            is_final = view.answer == "yes" or any(reason.code == TOO_FEW_MEMBERS for reason in view.reasons)
            if is_final or time.monotonic() >= deadline:
                show(json, data, RebootView, _print_answer)
                raise typer.Exit(_EXIT[view.answer])
            obstacle = " ".join(reason.text for reason in view.reasons)
        if obstacle != printed:
            print_wrapped(new_console(stderr=True), f"Waiting: {obstacle}")
            printed = obstacle
        time.sleep(_POLL_S)


def _print_answer(console: Console, view: RebootView) -> None:
    for line in (_HEADLINES[view.answer].format(view.node), *(reason.text for reason in view.reasons), *view.notes):
        print_wrapped(console, line)
