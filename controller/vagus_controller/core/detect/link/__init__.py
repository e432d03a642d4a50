"""Evaluates each link from the reports of its two ends."""
