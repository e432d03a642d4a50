"""Selects each peer's path: applies and verifies the controller's decisions, fails over alone, and saves the state."""
