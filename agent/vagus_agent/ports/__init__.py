"""Verifies that new TCP connections reach the ports that a pair uses, over every path.

`proof.py` decides whether a port is blocked, `firewall.py` identifies the firewall, and `findings.py` writes the
messages. These three do no I/O. `service.py` runs them, using `syn.py` and `usage.py`.
"""
