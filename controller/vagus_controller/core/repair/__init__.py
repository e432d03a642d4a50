"""Decides when to restart a node's stuck tailscaled, and finds out whether the restart helped.

The node enforces its own limits and may refuse any order. This package adds what a node cannot see: its peers' view,
the restarts of other nodes, and the operator's pauses.
"""
