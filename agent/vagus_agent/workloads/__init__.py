"""Watches Docker and Podman containers and the users' systemd services, which together are called *workloads*.

The agent notices changes without privileges (`processes.py`, `user_cgroups.py`). It then asks a separate root program
for the states (`helper.py`, `query.py`), and finds the faults that one answer does not show (`history.py`,
`watchdogs.py`, `stops.py`). `probe.py` connects these parts.
"""
