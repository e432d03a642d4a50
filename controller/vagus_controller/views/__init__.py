"""Builds the types in `models/views.py` from the controller's state.

This includes snapshots of the fleet, incremental updates, the one-line summary and the answers of `vagusctl why`.
"""
