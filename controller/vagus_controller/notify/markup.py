"""Escapes a plain-text notification for the service that receives it.

The service must keep the line breaks, and must not interpret any of the text as markup.

Apprise has its own conversion, but that conversion damages the text. For HTML, it makes every space non-breaking. For
Markdown, it escapes links and joins lines.
"""

from __future__ import annotations

import html
import re
from typing import Any, Final

# Apprise plugins whose service renders Markdown even when the format is "text".
_RENDER_MARKDOWN: Final = {"Discord", "Guilded", "Fluxer", "Mattermost", "NextcloudTalk", "Revolt", "Ryver"}
# Apprise plugins that take a separate title and render it as Markdown too.
_RENDER_TITLE: Final = {"Discord", "Guilded", "Fluxer", "NextcloudTalk", "Ryver", "Workflows", "DingTalk"}
# Apprise plugins whose service finds mentions, such as "@room", in every format.
_FIND_MENTIONS: Final = {
    *("Discord", "Feishu", "Fluxer", "GitHub", "GoogleChat", "Guilded", "Lark", "Mastodon", "Matrix", "Mattermost"),
    *("Misskey", "NextcloudTalk", "RocketChat", "Telegram", "Twitter"),
}
_INLINE: Final = re.compile(r"[\\`*_\[\]<>~|#]|&(?=#?\w+;)")
_BLOCK: Final = re.compile(r"^( *)([-+=])|^( *\d+)([.)] )", re.MULTILINE)
_MENTION: Final = re.compile(r"(?<![^\W_])@(?!\u200b)|@(?=everyone|here|room)|<(?=users/|at\s)")
_ZERO_WIDTH: Final = "\u200b"


def plugin_name(service: Any) -> str:
    return type(service).__name__.removeprefix("Notify")


def format_message(service: Any, title: str, body: str) -> dict[str, Any]:
    """Return the arguments for an Apprise service's `notify` method, using plain text if the service accepts it."""
    body_format = service.resolve_format("text")
    plugin = plugin_name(service)
    title = " ".join(title.split())
    title_in_body = service.title_maxlen <= 0
    if plugin in _FIND_MENTIONS:
        title, body = _break_mentions(title), _break_mentions(body)
    if plugin == "Zulip":
        # Zulip's Markdown has no escape syntax, so send the body as a code block.
        body = f"```text\n{body.replace('`', '`' + _ZERO_WIDTH)}\n```"
    elif body_format == "markdown" or plugin in _RENDER_MARKDOWN:
        title, body = (
            _escape_markdown(title) if title_in_body or plugin in _RENDER_TITLE else title,
            _escape_markdown(body),
        )
    elif body_format == "html":
        title, body = _escape_html(title) if title_in_body else title, _escape_html(body)
    return {"title": title, "body": body, "body_format": body_format}


def _break_mentions(text: str) -> str:
    return _MENTION.sub(rf"\g<0>{_ZERO_WIDTH}", text)


def _escape_html(text: str) -> str:
    return "<br/>".join(html.escape(text, quote=False).splitlines())


def _escape_markdown(text: str) -> str:
    text = _INLINE.sub(r"\\\g<0>", _break_mentions(text))
    return "  \n".join(_BLOCK.sub(r"\1\3\\\2\4", line) for line in text.splitlines())
