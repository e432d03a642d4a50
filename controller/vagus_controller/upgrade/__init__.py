"""Offers releases to nodes, and rolls them out one node at a time."""
