"""Keeps the fleet's MagicDNS names in /etc/hosts, so that they resolve while tailscaled does not answer.

- `hosts` decides what the file contains. It does no I/O.
- `updater` is the program of vagus-names.service. It runs apart from the agent, which must not write to /etc.
"""
