"""Manages WireGuard: the interface, its peers, their endpoints, and the relay. See docs/networks.md.

`peers` decides which peers to configure, `endpoints` classifies addresses, and `mesh` chooses each peer's endpoint.
These three do no I/O; `interface`, `relay` and `sockets` do, and so does `kernel/wireguard.py`. `service` connects them
in the running agent.
"""
