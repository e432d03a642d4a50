"""Fleets that run Tailscale itself, built from source, and optionally flannel."""
