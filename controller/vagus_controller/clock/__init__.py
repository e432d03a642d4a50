"""The time of day, and the schedules that depend on it."""
