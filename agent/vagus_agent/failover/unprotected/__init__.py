"""Finds this node's traffic that would not survive a move, so that vagus can warn before an outage.

`firewall.py` checks masqueraded and forwarded traffic. `tailscale_ports.py` finds the ports that tailscaled serves
itself. `peers.py` exchanges such ports and the routed networks with the other agents. `service.py` runs these checks in
the agent. `findings.py` writes the messages for `vagus-agent doctor`.
"""
