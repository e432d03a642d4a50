"""Selects each peer's path: the controller's decisions, trials, reflex moves and the saved state."""
