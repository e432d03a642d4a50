"""Detects the faults of each node's machine. `checks/` has the table of everything that is checked."""
