"""The agent's MQTT session: reports and events going out, and the roster coming in."""
