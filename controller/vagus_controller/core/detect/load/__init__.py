"""Detects load spikes and finds their causes."""
