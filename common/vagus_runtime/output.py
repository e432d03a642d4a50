"""Writes a command's output, and handles a full disk, a closed pipe or a closed descriptor."""

from __future__ import annotations

import contextlib
import errno
import functools
import os
import sys
from collections.abc import Callable, Sequence

Main = Callable[..., int]
_OUTPUT_ERRNOS = (errno.EPIPE, errno.ENOSPC)


def echo(text: str) -> None:
    sys.stdout.write(text + "\n")


def is_output_error(error: OSError) -> bool:
    """Return whether `error` is a failed write to standard output.

    Such an error has no file name, unlike an error on any other file.
    """
    return error.filename is None and error.errno in _OUTPUT_ERRNOS


def handle_output_errors(program: str) -> Callable[[Main], Main]:
    """Decorate a command's main function to exit with status 1 if its output cannot be written.

    The error is reported in one line. A broken pipe is not reported, because it is normal with commands like `| head`.
    """

    def wrap(main: Main) -> Main:
        @functools.wraps(main)
        def run(arguments: Sequence[str] | None = None) -> int:
            for name in ("stdout", "stderr"):
                if getattr(sys, name) is None:
                    setattr(sys, name, open(os.devnull, "w"))  # noqa: SIM115
            try:
                try:
                    return main(arguments)
                finally:
                    sys.stdout.flush()
            except OSError as error:
                if not is_output_error(error):
                    raise
                # Redirect stdout to /dev/null, or Python would report the error again when it flushes at exit.
                os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
                if error.errno != errno.EPIPE:
                    with contextlib.suppress(OSError):
                        sys.stderr.write(f"{program}: cannot write the output: {error.strerror}\n")
                return 1

        return run

    return wrap
