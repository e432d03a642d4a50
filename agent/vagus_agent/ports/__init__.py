"""Proof that new TCP connections reach the ports that a pair uses, over every path.

`proof.py` decides, `firewall.py` recognises the firewall, and `findings.py` has the text: these three are pure.
`service.py` runs them with `syn.py` and `usage.py`.
"""
