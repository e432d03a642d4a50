"""Ordinary events in small fleets. Each script has a transcript beside it, which shows what the owner gets."""
