"""Probes that monitor this node: the machine, etcd, Tailscale and services. They return protocol messages."""
