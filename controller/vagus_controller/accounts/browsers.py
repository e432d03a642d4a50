"""Names a browser for the list of signed-in devices."""

from __future__ import annotations

from typing import Final

# The first match counts, because each browser and system also claims to be those that follow it.
_BROWSERS: Final = {
    "Edg": "Edge",
    "Firefox/": "Firefox",
    "FxiOS/": "Firefox",
    "Chrome/": "Chrome",
    "CriOS/": "Chrome",
    "Safari/": "Safari",
}
_SYSTEMS: Final = ("Android", "iPhone", "iPad", "Windows", "Mac", "Linux")


def browser_name(user_agent: str) -> str:
    """Return a name such as "Firefox on Android". It never includes the client's own text."""
    browser = next((name for marker, name in _BROWSERS.items() if marker in user_agent), "Browser")
    return next((f"{browser} on {system}" for system in _SYSTEMS if system in user_agent), browser)
