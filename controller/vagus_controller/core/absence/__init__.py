"""Explains the time in which the controller's own machine was down, such as a power cut.

`watch.py` remembers the previous run, and decides when to tell what happened. `findings.py` works that out from the
nodes' boot IDs and clocks. Meanwhile, `startup.py` holds back the faults of a home that is still coming up.
"""
