"""Leader election and handover between controllers.

A new leader learns about unfinished work from two kinds of retained messages: the paths that its predecessor assigned
to the nodes (`predecessor.py`), and the predecessor's pauses, plans and drills (`orders.py`).
"""
