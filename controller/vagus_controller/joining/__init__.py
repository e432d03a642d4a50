"""Adds nodes with a join line (a one-time command that is run on the new machine), and provisions their secrets."""
