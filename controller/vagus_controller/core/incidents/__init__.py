"""Groups the fleet's problems into incidents, one per cause, and turns incidents into notifications.

A verdict is a detector's judgement of one node, link or the etcd quorum. A "trouble" is a bad verdict, tracked from its
start to its end. `correlation.py` finds the cause of each trouble, `lifecycle.py` tracks open incidents, and
`notifications.py` decides whom to notify. `manager.py` connects them for the engine. The wording is in the `*_text.py`
modules.
"""
