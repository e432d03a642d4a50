"""Predicts what the host's firewall would do with a packet, without sending one.

`ruleset` reads the kernel's nftables rules, which include those of iptables-nft. `trace` evaluates them for a packet.
`masquerade` and `forwarding` use traces to answer the two questions that matter for a failover.
`host` reads the interfaces. Only `ruleset` and `host` do I/O.
"""
