"""The constants with which both agents and controllers interpret a machine's load."""

from typing import Final

# Load per core is computed as if every machine had at least this many cores, because a few tasks at once are harmless
# even on a single core. With the default threshold of 1.4 per core, every machine then tolerates about 4.5 extra tasks.
MIN_CORES: Final = 3.2
# The share of load1 that Linux keeps at each update (kernel/sched/loadavg.c).
LOAD1_DECAY: Final = 1884 / 2048
# All cores count as busy from this share of user and system time.
SATURATED_CPU: Final = 0.9
