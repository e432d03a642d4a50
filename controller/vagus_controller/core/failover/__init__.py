"""Decides which pairs should move to another path, and what blocks them.

`policy.py` compares each pair's paths and proposes a move. The checks in `guards.py`, such as pauses and limits, allow
or block the proposal. The result is a `Decision`, which the `moves` package carries out.
"""
