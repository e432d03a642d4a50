"""Helpers that several tiers share, and the parts of scripts/test that are written in Python."""
