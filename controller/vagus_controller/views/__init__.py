"""Builds the views in `models/views.py` from the engine's state: snapshots, deltas, the headline and `why`."""
