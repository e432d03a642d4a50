"""Plays days or weeks of a modelled fleet, and checks the notifications that its owner receives."""
