"""Takes vagus' names out of a hosts file when vagus-names.service stops: `python -m vagus_agent.names.remove FILE`.

Spare lines remain where the user's lines follow them. The unit deletes those, unless the exit status is EX_TEMPFAIL.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

from vagus_agent.names import hosts_file


def main(file: str) -> int:
    try:
        hosts_file.clear(Path(file))
    except OSError as error:
        sys.stderr.write(f"cannot remove the names from {file}: {error.strerror}\n")
        return os.EX_TEMPFAIL if isinstance(error, hosts_file.FileBusyError) else 1
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
