"""Leader election and handover between controllers.

A new leader learns about unfinished work from two kinds of retained MQTT messages that the previous leader left. The
first kind holds the paths that were assigned to the nodes (`predecessor.py`). The second kind holds the pauses, plans
and drills (`orders.py`).
"""
