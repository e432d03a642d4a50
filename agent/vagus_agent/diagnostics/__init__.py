"""Explains why a node cannot fail over.

The checks find obstacles, which are problems on this host that keep a path from carrying traffic. This package also has
the commands `doctor`, `routes show` and `bug-report`.
"""
