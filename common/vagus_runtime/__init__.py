"""Operating system support for both daemons: the settings file, key files, systemd and logging.

This package knows nothing about the fleet, and never imports the agent, the controller or the protocol's messages.
"""
