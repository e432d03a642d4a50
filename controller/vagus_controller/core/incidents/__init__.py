"""Groups bad verdicts into incidents, one per cause, and turns incidents into notifications.

`correlation.py` finds the cause of each trouble, `lifecycle.py` tracks open incidents, and `notifications.py` decides
whom to notify. The wording is in `text/`: `incidents.py`, `incidents/timeline_text.py` and
`incidents/notifications_text.py`.
"""
