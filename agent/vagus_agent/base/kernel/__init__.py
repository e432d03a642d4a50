"""Talks to the Linux kernel over netlink: routes, rules, interfaces, nftables, conntrack, sockets and WireGuard."""
