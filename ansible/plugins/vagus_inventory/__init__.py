"""Validates an Ansible inventory and derives the fleet's settings, keys and certificates from it.

This package does not import Ansible or contact any host; the neighbouring plugins do that. It uses vagus's own
validation, so it accepts exactly what the agent and the controller accept.
"""
