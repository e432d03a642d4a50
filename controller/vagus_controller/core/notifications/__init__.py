"""Turns incidents into notifications.

`policy.py` lists the stages that a notification passes, and runs them. `manager.py` is the engine's entry point.
"""
