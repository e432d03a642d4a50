"""Runs the installer's changes to Tailscale and the firewall.

Each change is printed, and is recorded so that uninstalling can undo it. Risky changes need the user's consent.
"""

from __future__ import annotations

import signal
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from typing import Final

from vagus_install import record
from vagus_install.apply import InstallChange, InstallRun
from vagus_install.outside import ExternalStep
from vagus_install.system import LocalSystem

Confirm = Callable[[str], bool]
# Takes a question and its default answer.
Ask = Callable[[str, bool], bool]

# How long an offer waits for its answer, in seconds. A script that was written for an earlier release never answers it.
_OFFER_TIMEOUT_S: Final = 60.0


def make_confirm(*, yes: bool) -> Confirm:
    return lambda question: yes or _ask_on_terminal(question, False)


def make_ask(*, yes: bool) -> Ask:
    """Return a function for choices that need no consent. `yes` accepts their defaults."""
    return (lambda _, default: default) if yes else _ask_on_terminal


def make_offer(*, yes: bool) -> Confirm:
    """Return a function that asks for consent to a recommended feature, which setup can do without.

    `yes` and an empty line agree. Having no terminal, the end of the input and a timeout all decline.
    """

    def offer(question: str) -> bool:
        return yes or _read_answer(f"{question} [Y/n] ", _OFFER_TIMEOUT_S) in ("", "y", "yes")

    return offer


def _ask_on_terminal(question: str, default: bool) -> bool:
    """Ask a yes/no question on the terminal. Return `default` for an empty answer, or if there is no terminal."""
    answer = _read_answer(f"{question} {'[Y/n]' if default else '[y/N]'} ")
    return answer in ("y", "yes") if answer else default


def _read_answer(prompt: str, timeout_s: float | None = None) -> str | None:
    """Show `prompt` and return the answer in lower case, or None if there is no terminal or no answer.

    The answer is read from /dev/tty. Standard input cannot be used, because the command that adds a node pipes the
    installer script into it.
    """
    if not sys.stdout.isatty():
        return None
    try:
        with open("/dev/tty", encoding="utf-8", errors="replace") as terminal:
            sys.stdout.write(prompt)
            sys.stdout.flush()
            with _time_limit(timeout_s) if timeout_s else nullcontext():
                line = terminal.readline()
    except TimeoutError:
        line = ""
    except OSError:
        return None
    if not line:
        # The input also ends when the terminal is lost.
        with suppress(OSError):
            sys.stdout.write("\n")
    return line.strip().lower() if line else None


@contextmanager
def _time_limit(timeout_s: float) -> Iterator[None]:
    """Interrupt the block with TimeoutError after `timeout_s`.

    `select` cannot wait for an answer: in a pipeline, sudo passes on the user's input only once the command reads it.
    """

    def interrupt(*_: object) -> None:
        raise TimeoutError

    previous = signal.signal(signal.SIGALRM, interrupt)
    signal.setitimer(signal.ITIMER_REAL, timeout_s)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, previous)


def run_steps(run: InstallRun, steps: Iterable[ExternalStep], confirm: Confirm) -> Iterator[str]:
    """Run the steps that are safe or that the user approves. Yield instructions for doing the others by hand."""
    for step in steps:
        if _is_applied(run.system, step):
            continue
        question = f"To {step.purpose}: {step.command_line}\n{step.risk}\nRun it?"
        if step.harmful or (step.risk and (run.check or not confirm(question))):
            yield f"to {step.purpose}, run `{step.manual_command_line}`. {step.risk}"
        elif run.record_change(InstallChange("run", step.command_line)):
            with record.edit(run.system) as installed:
                installed.undo += [list(command) for command in step.undo if list(command) not in installed.undo]
            for command in step.commands:
                run.system.run(*command)


def _is_applied(system: LocalSystem, step: ExternalStep) -> bool:
    """Return whether the step's firewall rule already exists.

    Such a step is skipped and not recorded, so that uninstalling does not remove a rule that the user added.
    """
    command = step.commands[0]
    if command[0] == "ufw":
        return " ".join(command) in (line.partition(" comment ")[0] for line in _ufw_rules(system))
    if command[0] == "firewall-cmd":
        return system.call(*(arg.replace("--add-", "--query-") for arg in command)).returncode == 0
    return False


def _ufw_rules(system: LocalSystem) -> list[str]:
    return system.call("ufw", "show", "added").stdout.splitlines()
