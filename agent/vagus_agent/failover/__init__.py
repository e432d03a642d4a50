"""Selects the path to each peer.

The agent applies and verifies the controller's decisions, fails over by itself when needed, and saves its state.
"""
