"""Bad verdicts become incidents, one for each cause, and incidents become notifications.

`correlation.py` decides what comes of what, `lifecycle.py` keeps the open ones, `notices.py` decides who is notified.
Their sentences are in `text/`: `incidents.py`, `timeline.py` and `notifications.py`."""
