"""Applies the tailnet's access rules to the backup, so that the backup admits only what Tailscale admits.

The kernel filters the packets, so the rules also hold while the agent is stopped.

- `plan` decides which packets the tunnels admit. It does no I/O.
- `lockout` decides which peers the tailnet has locked out. It does no I/O; `lockout_watch` feeds it and saves it.
- `table` installs a plan as an nftables table.
- `service` runs these modules inside the agent. It extends `overlay/access_watch.py`, which reads the rules.
"""
