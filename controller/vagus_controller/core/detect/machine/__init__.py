"""Detects the faults of each node's machine. `vagus_protocol/machine/specs` has the table of faults."""
