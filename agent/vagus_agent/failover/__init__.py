"""Moves traffic to a backup path, with everything that this changes on a host.

- `selection` chooses each peer's path, and `routing` installs the routes for that choice.
- `wireguard` maintains the backup's tunnels, and `access` applies the tailnet's access rules to them.
- `copies` keeps traffic flowing until a failure is confirmed, and `resend` repeats what a move would leave waiting.
- `cluster` adapts the host, so that pods survive a move.
- `ports` and `unprotected` find traffic that would not survive a move. `netfilter` evaluates the firewall for them.
"""
