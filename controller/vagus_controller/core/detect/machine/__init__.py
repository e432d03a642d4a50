"""Detects the faults of each node's machine. `vagus_faults/specs` has the table of faults."""
