"""Predicts what the host's firewall would do with a packet, without sending one.

`ruleset` reads the kernel's nftables rules, which include those of iptables-nft. `trace` evaluates them for a packet.
`masquerade` uses traces to find masqueraded traffic, and `forwarding` to find forwarded traffic that the backup would
drop. `host` reads the interfaces. Only `ruleset` and `host` do I/O.
"""
