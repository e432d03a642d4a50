"""Computes the routes and rules that this node needs, installs them, and cleans up NAT entries after a move."""
