"""The agent's periodic work. `periods.py` lists it, and `ticks.py` makes all of it share the same wake-ups."""
