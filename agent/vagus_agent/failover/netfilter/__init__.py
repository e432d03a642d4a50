"""Predicts what the host's firewall would do with a packet, without sending one.

  - `ruleset` reads the kernel's nftables rules, including the rules that iptables-nft has added.
  - `host` reads the host's interfaces.
  - `trace` evaluates the rules for a packet.
  - `masquerade` finds the traffic that the rules masquerade.
  - `forwarding` finds forwarded traffic that the rules would drop after a move to the backup.
  - `inbound` finds the rules that block a port of this host.
  - `watcher` reports changes of the rules.

Only `ruleset`, `host` and `watcher` do I/O.
"""
