"""Selects the path to each peer.

The agent applies and verifies the controller's decisions, and fails over by itself when needed.
"""
