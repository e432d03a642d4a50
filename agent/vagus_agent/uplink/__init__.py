"""The agent's MQTT session: reports and events go out, and decisions and the list of nodes come in."""
