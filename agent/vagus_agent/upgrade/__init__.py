"""Implements `vagus-agent upgrade` and `rollback`, which run as root and never in the agent's own process.

source.py talks to the controller, installation.py runs install-release, and remote.py carries out the upgrades that the
controller requests.
"""


class UpgradeError(Exception):
    """An upgrade or rollback failed. The message gives the cause and the fix."""
