"""WireGuard: the interface, its peers, their endpoints, and the relay (docs/networks.md).

Pure: `peers` (who), `endpoints` (kinds of addresses), `mesh` (which endpoint each peer gets).
Edges: `device`, `interface`, `relay`, `sockets`, `netlink`. `service` connects them in the running agent.
"""
