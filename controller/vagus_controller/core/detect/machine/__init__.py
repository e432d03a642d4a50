"""Detects problems with a node's disk, power, temperature or memory."""
