"""Runs the service checks: those in agent.toml, and those that the controller orders.

Only `service.py` is loaded on a node without checks.
"""
