"""Manages WireGuard: the interface, its peers, their endpoints, and the relay. See docs/networks.md.

`peers` decides which peers to configure, `endpoints` classifies addresses, and `mesh` chooses each peer's endpoint.
These three do no I/O; `device`, `interface`, `relay`, `sockets` and `netlink` do. `service` connects them in the
running agent.
"""
