"""Plays days or weeks of a modelled fleet, and judges what its owner is told."""
