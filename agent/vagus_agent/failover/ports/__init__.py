"""Verifies that new TCP connections to a peer would succeed over every path, on the ports that are in use.

  - `usage.py` finds the ports that are in use.
  - `syn.py` sends a test SYN to a port.
  - `proof.py` decides from the results whether a port is blocked.
  - `firewall.py` identifies the firewall that blocks the port.
  - `findings.py` writes the messages for the operator.
  - `service.py` runs all of the above in the background.

`proof.py`, `firewall.py` and `findings.py` do no I/O.
"""
