"""Restarts a stuck tailscaled. Decision record 48 explains the design.

The agent only notices the symptom and passes on the controller's order (`service.py`). The root program in
`program.py` decides whether to restart, from evidence that the modules in `root/` collect.
"""
