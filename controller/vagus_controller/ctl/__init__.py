"""vagusctl, the command-line tool for operators. It is an ordinary client of the REST API."""

import sys

from vagus_runtime import extras

try:
    from vagus_controller.ctl.main import main
except ModuleNotFoundError as error:
    extras.exit_missing("vagusctl", "controller", error)
except KeyboardInterrupt:
    # Importing the libraries is slow on a Raspberry Pi, so Ctrl-C may arrive here.
    sys.exit(130)

__all__ = ["main"]
