"""Writes a notification's plain text in a service's format, so that it reads the same there: all lines, no markup.

Apprise's own conversion makes every space in HTML non-breaking, and in Markdown escapes links and joins lines.
"""

from __future__ import annotations

import html
import re
from typing import Any, Final

# Apprise's plugins that send "text" to a service which renders it as Markdown.
_RENDER_MARKDOWN: Final = {"Discord", "Guilded", "Fluxer", "Mattermost", "NextcloudTalk", "Revolt", "Ryver"}
# Those that take a separate title and render it too.
_RENDER_TITLE: Final = {"Discord", "Guilded", "Fluxer", "NextcloudTalk", "Ryver", "Workflows", "DingTalk"}
_INLINE: Final = re.compile(r"[\\`*_\[\]<>~|#]|&(?=#?\w+;)")
_BLOCK: Final = re.compile(r"^( *)([-+=])|^( *\d+)([.)] )", re.MULTILINE)
_MENTION: Final = re.compile(r"(?<![^\W_])@|@(?=everyone|here)")
_ZERO_WIDTH: Final = "\u200b"


def message(service: Any, title: str, body: str) -> dict[str, Any]:
    """The arguments for `notify` of an Apprise service. Plain text wherever it takes that."""
    form = service.resolve_format("text")
    plugin = type(service).__name__.removeprefix("Notify")
    title = " ".join(title.split())
    title_in_body = service.title_maxlen <= 0
    if plugin == "Zulip":
        # Its Markdown has no escapes.
        body = f"```text\n{body.replace('`', '`' + _ZERO_WIDTH)}\n```"
    elif form == "markdown" or plugin in _RENDER_MARKDOWN:
        title, body = _markdown(title) if title_in_body or plugin in _RENDER_TITLE else title, _markdown(body)
    elif form == "html":
        title, body = _html(title) if title_in_body else title, _html(body)
    return {"title": title, "body": body, "body_format": form}


def _html(text: str) -> str:
    return "<br/>".join(html.escape(text, quote=False).splitlines())


def _markdown(text: str) -> str:
    text = _INLINE.sub(r"\\\g<0>", _MENTION.sub("@" + _ZERO_WIDTH, text))
    return "  \n".join(_BLOCK.sub(r"\1\3\\\2\4", line) for line in text.splitlines())
