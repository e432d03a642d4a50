"""Detects silent nodes, and the controller's own loss of contact."""
