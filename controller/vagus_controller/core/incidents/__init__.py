"""Groups bad verdicts into incidents, one per cause, and turns incidents into notifications.

`correlation.py` finds the cause of each trouble, `lifecycle.py` tracks open incidents, and `notifications.py` decides
whom to notify. `manager.py` connects them for the engine. The wording is in the `*_text.py` modules.
"""
