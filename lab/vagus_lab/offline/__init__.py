"""Drives the controller's decision logic with synthetic messages, without a network."""
