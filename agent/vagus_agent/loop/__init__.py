"""The main loop. `core` decides about probes, paths and reports without I/O, and `shell` does its I/O."""
