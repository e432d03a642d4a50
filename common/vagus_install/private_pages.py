"""Stores whether checks may search the pages on this node and in its networks for a text.

As in `repair.py`, the choice is a file and not a key in agent.toml, which earlier releases would reject.
"""

from __future__ import annotations

from typing import Final

from vagus_install import consent
from vagus_install.apply import InstallRun
from vagus_install.machine import AGENT, ETC, InstallPlan, PlannedFile

CONSENT_FILE: Final = f"{ETC}/read-private-pages"

_ON_COMMAND: Final = "sudo vagus-agent setup --read-private-pages"
_OFF_COMMAND: Final = "sudo vagus-agent setup --no-read-private-pages"
_FILE_TEXT: Final = f"Checks may search private pages for a text. To turn that off: {_OFF_COMMAND}\n"
_QUESTION: Final = """\
A check can require a text in a web page. With many such checks, an operator of
vagus could read any page on this machine or its LAN that needs no login.
The same consent lets checks send a password or a header to those pages.
Let checks search those pages for a text?"""


def apply(run: InstallRun, choice: bool | None) -> None:
    """Store `choice`. None keeps the stored choice. A running agent notices a change by itself."""
    file = PlannedFile(CONSENT_FILE, _FILE_TEXT, existing="keep")
    if choice:
        run.apply(InstallPlan([file]), wait=AGENT)
    elif choice is False and run.system.path(CONSENT_FILE).exists():
        run.apply(InstallPlan([], obsolete=[file]), wait=AGENT)


def choose(run: InstallRun, *, allowed: bool) -> None:
    apply(run, allowed)
    if run.check:
        return
    if allowed:
        run.echo(f"Checks may search private pages for a text here. To turn that off:\n  {_OFF_COMMAND}")
    else:
        run.echo(f"Checks do not search private pages for a text here. To turn that on:\n  {_ON_COMMAND}")


def offer(run: InstallRun, ask: consent.Confirm) -> None:
    """Ask the owner of a newly installed node."""
    if not run.system.path(CONSENT_FILE).exists():
        choose(run, allowed=ask(_QUESTION))
