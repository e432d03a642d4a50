"""Simulates overlapping faults of machines over hours, and compares the notifications with the true state."""
