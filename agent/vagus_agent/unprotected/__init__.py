"""Finds the traffic of this node that would not survive a move, so that vagus can warn before the outage.

`firewall` checks masqueraded and forwarded traffic, `tailscale_ports` the listeners inside tailscaled, and `peers` asks
the other agents for what only they know. `service` runs these in the agent, and `findings` has the doctor's text.
"""
