"""Enrols nodes that are added with a join line, and provisions their secrets."""
