"""vagusctl, the command-line tool for operators. It is an ordinary client of the REST API."""

import sys

from vagus_runtime import extras

try:
    from vagus_controller.ctl.main import main
except ModuleNotFoundError as error:
    extras.exit_missing("vagusctl", "controller", error)
except KeyboardInterrupt:
    # Importing the commands takes a while on a Raspberry Pi. If the user presses Ctrl-C meanwhile, exit without a
    # traceback.
    sys.exit(130)

__all__ = ["main"]
