"""Watches what changes slowly: the health of the drives, the pending updates, and the need for a reboot.

Short-lived units run smartctl (`smart_helper.py`) and apt, because the agent starts no processes.
"""
