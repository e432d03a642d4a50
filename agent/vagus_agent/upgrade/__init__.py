"""`vagus-agent upgrade` and `rollback`. They run as root, and never in the agent's own process.

source.py asks the controller, installation.py runs install-release, remote.py follows the controller's orders.
"""


class UpgradeError(Exception):
    """What failed, and what to do."""
