"""Connects the agent's core to the kernel, the broker, the collectors and the clock."""
