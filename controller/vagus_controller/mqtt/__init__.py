"""The controller's MQTT session, and what it publishes for other subscribers such as Home Assistant."""
