"""The owner of a booted host, who reads its notifications and pastes their commands into a terminal."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Sequence
from shlex import quote
from typing import Final

from support.advice_table import Fault

# The file on the host to which a webhook appends each notification.
INBOX: Final = "/root/inbox"
PAGER_OPENED: Final = "A pager waits for a key."
# Seconds between two looks at the inbox, and until giving up. A restart loop takes about four minutes.
_POLL_S, _TIMEOUT_S = 5, 600

_CREATE_USER: Final = f"""\
useradd --create-home --shell /bin/bash pi
echo 'pi ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/pi
for pager in pager less more; do
    printf '#!/bin/sh\\ncat; echo {PAGER_OPENED}\\n' >/usr/local/bin/$pager; chmod +x /usr/local/bin/$pager
done
"""


class Owner:
    """`run` runs a script on the host as root, and returns its output. It raises an exception if the script fails."""

    def __init__(self, run: Callable[[str], str]) -> None:
        self._run = run
        self._already_read = 0

    def notifications(self) -> list[str]:
        """Return the title and text of each notification since the last call of `cause`."""
        messages = map(json.loads, self._run(f"cat {INBOX}").split("\n")[self._already_read : -1])
        return [f"{message['title']}\n{message['message']}" for message in messages]

    def wait_for(self, phrase: str) -> str:
        """Return the first notification that contains the phrase."""
        for _ in range(_TIMEOUT_S // _POLL_S):
            if found := [text for text in self.notifications() if phrase.lower() in text.lower()]:
                return found[0]
            self._run(f"sleep {_POLL_S}")
        raise AssertionError(f"{phrase!r} is not in:\n" + "\n\n".join(self.notifications()))

    def create_user(self) -> None:
        """Create a user who may use sudo, and is in no other group."""
        self._run(_CREATE_USER)

    def paste(self, command: str) -> str:
        """Run a command in that user's login shell on a terminal, and return the screen."""
        terminal = f"TERM=xterm script --quiet --command {quote(f'stty cols 300 rows 50; {command}')} /dev/null"
        # top runs until the user quits it, and discards keys that are pressed before it starts.
        keyboard = "(sleep 10; echo q)" if command.startswith("top ") else "true"
        screen = self._run(f"{keyboard} | timeout 120 runuser --login pi --command {quote(terminal)}")
        print(f"pi$ {command}\n{screen[-3000:]}")  # noqa: T201
        return re.sub(r"\x1b(\[[0-9;?]*[a-zA-Z]|\(B)|\r", "", screen)

    def cause(self, faults: Sequence[Fault]) -> None:
        """Cause all the faults, so that their hold times overlap."""
        self._already_read += len(self.notifications())
        for fault in faults:
            self._run(fault.cause)

    def follow_advice(self, fault: Fault) -> None:
        """Paste the commands from the fault's notification, and check what they print."""
        commands = commands_in(self.wait_for(fault.title), fault.title)
        assert commands
        screen = "".join(map(self.paste, commands))
        if fault.undo:
            self._run(fault.undo)
        assert not re.search(f"{PAGER_OPENED}|command not found| denied|not permitted", screen)
        assert re.search(fault.shows, screen)


def commands_in(notification: str, title: str) -> list[str]:
    """Return the commands in the advice for a fault. In a summary of several faults, each has one line."""
    lines = notification.splitlines()
    [advice] = [line for line in lines if line.startswith("To do:") or (line[:1] == "-" and title in line)]
    return re.findall(r"`([^`]+)`", advice)
