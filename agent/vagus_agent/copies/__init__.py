"""Sends copies of packets over a standby path, so that traffic flows while a failed path is still being detected.

The kernel decides which packets to copy, so copying works even if the agent gets no CPU time.

- `plan` decides which peers get copies, and over which path. It does no I/O.
- `rules` builds the nftables rules, and describes how they work.
- `table` installs the rules and reads their counters.
- `doubts` receives the kernel's notifications that a path does not answer.
- `service` runs all of these modules inside the agent.
"""
