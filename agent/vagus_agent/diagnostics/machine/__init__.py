"""The doctor's checks of the machine itself: its faults, and the agent's blind spots.

- `reading` collects the facts, and `probe` is the child process that reads the disks for it.
- `snapshot` prepares the facts for the table of faults in `vagus_faults`, and `faults` runs that table.
- `causes` connects those findings to the failover problems that they explain.

These findings are all notes, so they never change the doctor's exit status. The doctor sees only the present moment.
It also lacks the owner's rules and thresholds, which stay on the controller.
"""
