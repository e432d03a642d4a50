"""Rates the problems with the controller's own disk and files."""
