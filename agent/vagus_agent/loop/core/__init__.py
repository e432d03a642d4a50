"""The agent's decisions about probes, paths and reports, without I/O. Start with `engine.py`."""
