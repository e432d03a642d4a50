"""Selects the tests that a change can affect, for `scripts/test --since`. It needs only the standard library."""
