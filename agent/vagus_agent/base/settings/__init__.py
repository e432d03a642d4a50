"""Loads and validates the agent's settings, and applies changes to them. `vagus_agent/config.py` has the schema."""
