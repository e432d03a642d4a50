"""Groups the fleet's problems into incidents, one per cause.

A verdict is a detector's conclusion about one node, one link or the etcd quorum. When a verdict turns bad, this package
tracks the problem as a "trouble" until the verdict is good again.

- `causes.py` finds the cause of each trouble, and `correlation.py` matches the causes to incidents.
- `lifecycle.py` tracks the open incidents, and `past.py` those without an active problem.
- `recurrence.py` counts how often each cause occurs, in the memory of `occurrences.py`.
- `report.py` describes an incident to `core/notifications`.
- The `*_text.py` modules build the text that operators read.
"""
