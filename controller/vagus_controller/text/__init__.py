"""The controller's sentences: pure functions from typed facts to plain English. Nothing here decides anything."""
