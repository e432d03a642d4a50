"""Lists how often the agent does each periodic job, in seconds.

The agent mostly waits for events. A job is periodic only if no event announces the change that it looks for, or as a
safety net for lost events. A `CALM_` period applies while the job has nothing to worry about.

Keep the periods of a calm agent multiples of 2 s. They then add no wake-up to the sampling of the machine's load.

The settings hold the other periods: `steering.recheck_s`, and `interval_s` in `report`, `etcd`, `tailscale`,
`kubernetes` and `checks`. Probes and discovery pings keep their own time, because they must be spread out.
"""

from typing import Final

# --- reports ---------------------------------------------------------------------------------------------------------

# Check, without writing, that the disk still accepts writes.
DISK_CHECK_S: Final = 14.0

# --- traffic and tunnels ---------------------------------------------------------------------------------------------
