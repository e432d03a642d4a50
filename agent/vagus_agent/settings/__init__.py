"""Loads and validates the agent's settings, and applies changes to them. `config.py` has the schema."""
