"""Delivers notifications through Apprise, and sends the heartbeat to an external monitor."""
