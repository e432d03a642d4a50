"""How vagus names a path in text for people. Settings, flags, subjects and JSON fields use the configured name.

The path "overlay" is called Tailscale in a fleet that uses Tailscale. A process serves one fleet, so this is a setting
of the process, like a locale. It changes only words, and no decision may depend on it. The agent takes it from its
settings, the controller from the nodes' reports, and vagusctl from `OVERLAY_HEADER`.
"""

from __future__ import annotations

from typing import Final

OVERLAY: Final = "overlay"
TAILSCALE: Final = "Tailscale"
# The header in which the controller's API sends `path_label(OVERLAY)`.
OVERLAY_HEADER: Final = "X-Vagus-Overlay"

_overlay_is_tailscale = False


def name_overlay(*, tailscale: bool) -> None:
    """Set whether this process calls the path "overlay" Tailscale."""
    global _overlay_is_tailscale
    _overlay_is_tailscale = tailscale


def is_tailscale_overlay(path: str) -> bool:
    return path == OVERLAY and _overlay_is_tailscale


def path_label(path: str) -> str:
    """Return a path's name as it is used in a table or a list: "Tailscale", "backup" or "lte"."""
    return TAILSCALE if path == "tailscale" or is_tailscale_overlay(path) else path


def path_name(path: str) -> str:
    """Return a path's name as it is used in a sentence: "Tailscale", "the backup" or "path lte"."""
    if path_label(path) == TAILSCALE:
        return TAILSCALE
    return f"the {path}" if path in (OVERLAY, "backup") else f"path {path}"
