"""Probes every peer over every path, and tracks the state of each link."""
