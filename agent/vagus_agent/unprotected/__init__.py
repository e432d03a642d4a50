"""Finds this node's traffic that would not survive a move, so that vagus can warn before an outage.

`firewall` checks masqueraded and forwarded traffic, `tailscale_ports` checks the listeners inside tailscaled, and
`peers` exchanges information with the other agents. `service` runs these checks in the agent, and `findings` writes the
messages for `vagus-agent doctor`.
"""
