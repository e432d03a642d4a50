"""Reads text files that users write: settings, keys, passwords, tokens, URLs and certificates.

Editors and operating systems save the same text as different bytes. This module decodes files with a byte-order mark or
in UTF-16, normalizes line endings, strips whitespace around secrets, and rejects ambiguous input. Its error messages
never quote the text, which may be a secret.
"""

from __future__ import annotations

import codecs
import errno
import os
import re
import select
import stat
from contextlib import suppress
from pathlib import Path
from time import monotonic
from typing import Final

from vagus_runtime.service_user import how_to_let_in

MAX_BYTES: Final = 1 << 20
# The size limit for certificate files. A complete system CA bundle is about 250 KB.
MAX_BUNDLE_BYTES: Final = 8 << 20
# Seconds to wait for a pipe's writer to appear and to finish. A program that writes a secret may first prompt the user.
_WRITER_S: Final = 1.0
_PIPE_S: Final = 20.0

_MARKS: Final = (
    # Test UTF-32 first, because its byte-order mark begins with the mark of UTF-16.
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
_LINE_END: Final = re.compile("\r*\n|\r")
# Invisible characters: a byte-order mark inside concatenated files, and zero-width characters from web pages and chats.
UNSEEN: Final = "\ufeff\u200b\u200c\u200d\u200e\u200f\u2060"
# Maps the typographic characters that word processors, phones and chats substitute back to what the user typed.
LOOKALIKES: Final = (
    dict.fromkeys("“”„‟″«»", '"') | dict.fromkeys("‘’‚‛′", "'") | dict.fromkeys("–—−", "-") | {"＝": "="}
)
_KINDS: Final = (
    (stat.S_ISDIR, "is a directory, not a file"),
    (stat.S_ISCHR, "is a device, not a file"),
    (stat.S_ISBLK, "is a device, not a file"),
    (stat.S_ISSOCK, "is a socket, not a file"),
)


class Unusable(ValueError):
    """A file or its text cannot be used. The message gives the reason, without the file's name."""


class Missing(Unusable):
    """The file does not exist."""


# --- files -----------------------------------------------------------------------------------------------------------


def read(file: str | Path, most: int = MAX_BYTES) -> tuple[bytes, int]:
    """Return the content and mode of `file`. Raises Unusable, and never waits long for a pipe or device."""
    try:
        kind = os.stat(file).st_mode
        for is_kind, words in _KINDS:
            if is_kind(kind):
                raise Unusable(words)
        # Without O_NONBLOCK, opening a named pipe that has no writer would block forever.
        descriptor = os.open(file, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
        try:
            mode = os.fstat(descriptor).st_mode
            _refuse_planted(file, descriptor)
            data = _pour(descriptor, most) if stat.S_ISFIFO(mode) else _all(descriptor, most)
        finally:
            os.close(descriptor)
    except OSError as error:
        missing = isinstance(error, FileNotFoundError) and not os.path.islink(file)
        raise (Missing if missing else Unusable)(_unreadable(error, file)) from None
    if len(data) > most:
        raise Unusable(f"is larger than {most} bytes: is it the right file?")
    return data, stat.S_IMODE(mode)


def _refuse_planted(file: str | Path, descriptor: int) -> None:
    """When running as root, refuse to follow a symlink in a vagus service's directory to another user's file.

    The service could otherwise trick root into reading any file.
    """
    owner = os.stat(os.path.dirname(file) or ".").st_uid if os.geteuid() == 0 else 0
    if owner in (0, os.fstat(descriptor).st_uid):
        return
    import pwd

    with suppress(KeyError):
        user = pwd.getpwuid(owner).pw_name
        if user.startswith("vagus-") and not os.path.samestat(os.lstat(file), os.fstat(descriptor)):
            raise Unusable(f"is a link in a folder of {user}, which root does not follow: put the file itself there")


def _unreadable(error: OSError, file: str | Path) -> str:
    if isinstance(error, FileNotFoundError) and os.path.islink(file):
        return f"is a symlink to {os.readlink(file)}, which does not exist"
    if isinstance(error, PermissionError):
        return how_to_let_in(str(file))
    remedy = {
        FileNotFoundError: "does not exist",
        IsADirectoryError: "is a directory, not a file",
    }
    if error.errno == errno.ELOOP:
        return "is a symlink loop"
    return remedy.get(type(error), f"cannot be read: {error.strerror or error}")


def _all(descriptor: int, most: int) -> bytes:
    data = b""
    while len(data) <= most and (more := os.read(descriptor, most + 1 - len(data))):
        data += more
    return data


def _pour(descriptor: int, most: int) -> bytes:
    """Read a pipe, such as the shell's <(command), until its writer closes it."""
    data, deadline = b"", monotonic() + _PIPE_S
    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    # Wait for a writer first. Until a writer has opened the pipe, a read returns end of file instead of waiting.
    poll.poll(_WRITER_S * 1000)
    while len(data) <= most:
        try:
            more = os.read(descriptor, most + 1 - len(data))
        except BlockingIOError:
            if not poll.poll(max(0.0, deadline - monotonic()) * 1000):
                raise Unusable(f"is a pipe whose writer did not finish within {_PIPE_S:g} s") from None
            continue
        if not more:
            break
        data += more
    if not data:
        raise Unusable("is a pipe with no writer")
    return data


# --- text ------------------------------------------------------------------------------------------------------------


def decode(data: bytes) -> str:
    """Decode `data` and normalize its line endings to newlines. Raises Unusable."""
    encoding, start = _encoding(data)
    try:
        text = data[start:].decode(encoding)
    except UnicodeDecodeError as error:
        line = len(_LINE_END.findall(data[start : start + error.start].decode(encoding, "replace"))) + 1
        raise Unusable(
            f"line {line} is not valid {encoding.upper()}: save the file as UTF-8, or convert it with `iconv -f "
            "WINDOWS-1252 -t UTF-8`"
        ) from None
    # Some old editors end a file with Ctrl-Z.
    text = _LINE_END.sub("\n", text.removesuffix("\x1a"))
    if "\0" in text:
        line = text.count("\n", 0, text.index("\0")) + 1
        raise Unusable(
            f"line {line} contains NUL bytes: the file is corrupt (a power cut can do that) or not UTF-8; recreate it"
        )
    return text


def _encoding(data: bytes) -> tuple[str, int]:
    """Return the encoding of `data` and the length of its byte-order mark.

    Without a mark, a zero byte in the first character indicates UTF-16.
    """
    for mark, encoding in _MARKS:
        if data.startswith(mark):
            return encoding, len(mark)
    if len(data) % 2 == 0 and data[:1] != data[1:2] and b"\0" in data[:2]:
        return ("utf-16-le" if data[1:2] == b"\0" else "utf-16-be"), 0
    return "utf-8", 0


def is_marked(data: bytes) -> bool:
    """Return whether `data` has a byte-order mark or looks like UTF-16."""
    return _encoding(data) != ("utf-8", 0)


def trimmed(text: str) -> str:
    """Strip all kinds of whitespace and invisible characters from both ends of `text`."""
    while (less := text.strip().strip(UNSEEN)) != text:
        text = less
    return text


def plain(text: str) -> str:
    """Replace typographic quotes, dashes and spaces with their ASCII forms, and drop invisible characters."""
    letters = (LOOKALIKES.get(each, " " if each.isspace() else each) for each in text if each not in UNSEEN)
    return "".join(letters)


def first_line(text: str) -> str:
    """Return the first non-blank line, trimmed. Passwords, tokens and URLs are read from files this way."""
    return next((line for each in text.split("\n") if (line := trimmed(each))), "")
