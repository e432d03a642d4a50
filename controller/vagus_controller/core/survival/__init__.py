"""Predicts what would remain of the fleet if its overlay, a host or a site failed."""
