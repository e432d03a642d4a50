"""Checks all state files while the controller runs, and describes any damage."""
