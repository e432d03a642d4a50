"""Reads Tailscale's status and access rules, and checks that Tailscale carries this node's service addresses."""
