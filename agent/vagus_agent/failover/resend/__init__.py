"""Sends packets after a move, so that no program waits for its own retry or loses its replies.

- `waiting` keeps the requests that got no answer, and decides when to send them again. It does no I/O.
- `repeat` sends such a request as its program would.
- `flows` lets Tailscale accept the replies to UDP flows that began on the backup.
- `service` runs these modules inside the agent.
"""
