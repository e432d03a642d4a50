"""The root program's exception."""


class CannotCheck(Exception):
    """Evidence for a safe restart is unavailable. The message gives the cause."""
