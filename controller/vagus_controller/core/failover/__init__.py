"""Decides which pairs should move to another path, and whether they may move now.

`policy.py` compares each pair's paths and proposes a move. The checks in `guards.py`, such as pauses and limits, allow
or block the proposal. The result is a `Decision`. The `moves` package carries out the decision.
"""
