"""Decides which pairs should move to another path, and what blocks them.

`policy.py` compares each pair's paths and proposes a move. `guards.py` allows or blocks the proposal. The result
is a `Decision`, which the `moves` package carries out.
"""
