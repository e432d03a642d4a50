"""Manages WireGuard: the interface, the peers, their endpoints, and the relay. See docs/networks.md.

`peers.py` decides which peers to configure. `endpoints.py` classifies addresses. `mesh.py` chooses each peer's
endpoint. These three modules do no I/O.

The I/O is in `interface.py`, `relay.py`, `sockets.py` and `kernel/wireguard.py`. `service.py` connects all these
modules in the running agent.
"""
