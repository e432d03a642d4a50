"""The controller's user-facing text: pure functions that turn typed facts into English and make no decisions."""
