"""Reads Tailscale's status, and checks that Tailscale carries this node's service addresses."""
