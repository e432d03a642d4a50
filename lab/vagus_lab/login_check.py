"""Usage: python -m vagus_lab.login_check AGENT_TOML. Prints why the agent can never log in to its broker, if so."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

from vagus_agent.base.settings.loader import load
from vagus_agent.diagnostics import broker_check

if __name__ == "__main__":
    for failure in asyncio.run(broker_check.check(load(Path(sys.argv[1])))).values():
        # A busy machine can cause the other failures.
        if failure is not None and failure.code in ("broker-certificate", "broker-credentials"):
            print(failure.cause)
