"""Leader election and handover between controllers.

A new leader learns about unfinished work from the nodes' assignments (`predecessor.py`) and from the standing orders
that the broker retains (`orders.py`).
"""
