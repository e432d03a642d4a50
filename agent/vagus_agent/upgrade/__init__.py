"""Implements `vagus-agent upgrade` and `vagus-agent rollback`. Both run as root, outside the agent's own process.

source.py is the client for the controller's upgrade API. installation.py runs the install-release script. remote.py
carries out the upgrades that the controller requests.
"""


class UpgradeError(Exception):
    """An upgrade or rollback failed. The message gives the cause and the fix."""
