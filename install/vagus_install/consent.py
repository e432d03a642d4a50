"""Makes changes outside vagus's own files.

Each change is announced and recorded for uninstall. Risky changes need the user's consent.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator

from vagus_install import record
from vagus_install.apply import Change, Run
from vagus_install.outside import Step
from vagus_install.system import System

Ask = Callable[[str], bool]


def asker(*, yes: bool) -> Ask:
    return (lambda _: True) if yes else _at_the_terminal


def _at_the_terminal(question: str) -> bool:
    """Ask a yes/no question on the terminal. Return False if there is no terminal.

    This reads /dev/tty, because standard input carries the join line's script.
    """
    if not sys.stdout.isatty():
        return False
    try:
        with open("/dev/tty", encoding="utf-8", errors="replace") as terminal:
            sys.stdout.write(f"{question} [y/N] ")
            sys.stdout.flush()
            return terminal.readline().strip().lower() in ("y", "yes")
    except OSError:
        return False


def carry_out(run: Run, steps: Iterable[Step], ask: Ask) -> Iterator[str]:
    """Run the steps that are safe or approved, and yield a manual instruction for each of the others."""
    for step in steps:
        if _is_in_force(run.system, step):
            continue
        question = f"To {step.purpose}: {step.shown}\n{step.risk}\nRun it?"
        if step.harms or (step.risk and (run.check or not ask(question))):
            yield f"to {step.purpose}, run `{step.shown}`. {step.risk}"
        elif run.note(Change("run", step.shown)):
            with record.changing(run.system) as kept:
                kept.undo += [list(command) for command in step.undo if list(command) not in kept.undo]
            for command in step.commands:
                run.system.run(*command)


def _is_in_force(system: System, step: Step) -> bool:
    """Return whether the step's firewall rule already exists. Uninstall must not remove a rule that the user added."""
    command = step.commands[0]
    if command[0] == "ufw":
        return " ".join(command) in (line.partition(" comment ")[0] for line in _added(system))
    if command[0] == "firewall-cmd":
        return system.call(*(word.replace("--add-", "--query-") for word in command)).returncode == 0
    return False


def _added(system: System) -> list[str]:
    return system.call("ufw", "show", "added").stdout.splitlines()
