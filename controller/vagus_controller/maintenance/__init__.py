"""Maintenance commands for a running fleet: backup, restore, key rotation, standbys, report settings, bug reports."""
