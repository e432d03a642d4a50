"""The agent's periodic work. `periods.py` lists it, `ticks.py` aligns it, and `timer.py` slows it down while calm."""
