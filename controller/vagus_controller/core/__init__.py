"""The controller's decision logic, without I/O. `engine.py` connects the packages."""
