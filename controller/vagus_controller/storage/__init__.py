"""Reads and writes the state files outside the databases, each with a second copy."""
