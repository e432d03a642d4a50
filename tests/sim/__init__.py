"""Simulates a whole fleet in virtual time.

The real agent and controller cores run against a simulated broker, networks and kernels that can fail. See
docs/contributing/simulation.md.
"""
