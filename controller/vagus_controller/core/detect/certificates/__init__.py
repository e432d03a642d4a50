"""Detects MQTT certificates that have expired or will expire soon."""
