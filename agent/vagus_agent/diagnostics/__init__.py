"""Explains why a node cannot fail over: obstacles, the doctor, `routes show` and the bug report."""
