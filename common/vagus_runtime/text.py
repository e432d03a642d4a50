"""Reads text files that users write: settings, keys, passwords, tokens, URLs and certificates.

Editors and operating systems save the same text as different bytes. This module decodes files with a byte-order mark or
in UTF-16, normalizes line endings, strips whitespace around secrets, and rejects ambiguous input. Its error messages
never quote the text, which may be a secret.
"""

from __future__ import annotations

import errno
import json
import os
import re
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

from vagus_runtime.service_user import permission_hint

MAX_BYTES: Final = 1 << 20
# The size limit for certificate files. A complete system CA bundle is about 250 KB.
MAX_BUNDLE_BYTES: Final = 8 << 20

_NOT_UTF8: Final = "is not valid UTF-8: save the file as UTF-8, or convert it with `iconv -f WINDOWS-1252 -t UTF-8`"
_HAS_NUL: Final = "contains NUL bytes: the file is corrupt (a power cut can do that) or not UTF-8; recreate it"
_LINE_END: Final = re.compile("\r*\n|\r")
# Invisible characters: a byte-order mark inside concatenated files, and zero-width characters from web pages and chats.
INVISIBLE: Final = "\ufeff\u200b\u200c\u200d\u200e\u200f\u2060"
# Maps typographic characters, such as curly quotes, to their ASCII forms. Word processors, phones and chat programs
# insert them in place of what the user typed.
LOOKALIKES: Final = (
    dict.fromkeys("“”„‟″«»", '"') | dict.fromkeys("‘’‚‛′", "'") | dict.fromkeys("–—−", "-") | {"＝": "="}
)
_NON_FILE_ERRORS: Final = (
    (stat.S_ISDIR, "is a directory, not a file"),
    (stat.S_ISCHR, "is a device, not a file"),
    (stat.S_ISBLK, "is a device, not a file"),
    (stat.S_ISSOCK, "is a socket, not a file"),
)


class UnusableFile(ValueError):
    """A file or its text cannot be used. The message gives the reason, without the file's name."""


class MissingFile(UnusableFile):
    """The file does not exist."""


# --- files -----------------------------------------------------------------------------------------------------------


def read(file: str | Path, max_bytes: int = MAX_BYTES) -> tuple[bytes, int]:
    """Return the content and mode of `file`. Raises UnusableFile."""
    try:
        kind = os.stat(file).st_mode
        for is_kind, message in _NON_FILE_ERRORS:
            if is_kind(kind):
                raise UnusableFile(message)
        # Without O_NONBLOCK, opening a named pipe that has no writer would block forever.
        with open(os.open(file, os.O_RDONLY | os.O_NONBLOCK), "rb") as stream:
            os.set_blocking(stream.fileno(), True)
            mode = os.fstat(stream.fileno()).st_mode
            _reject_foreign_symlink(file, stream.fileno())
            data = stream.read(max_bytes + 1)
    except OSError as error:
        missing = isinstance(error, FileNotFoundError) and not os.path.islink(file)
        raise (MissingFile if missing else UnusableFile)(_describe_read_error(error, file)) from None
    if len(data) > max_bytes:
        raise UnusableFile(f"is larger than {max_bytes} bytes: is it the right file?")
    if stat.S_ISFIFO(mode) and not data:
        raise UnusableFile("is a pipe with no writer")
    return data, stat.S_IMODE(mode)


def _reject_foreign_symlink(file: str | Path, descriptor: int) -> None:
    """Raise UnusableFile if root has followed a symlink that a vagus service could have created.

    A service can create symlinks in its own directory, and could use one to trick root into reading any file. A symlink
    in such a directory is therefore refused if its target belongs to another user.
    """
    owner = os.stat(os.path.dirname(file) or ".").st_uid if os.geteuid() == 0 else 0
    if owner in (0, os.fstat(descriptor).st_uid):
        return
    import pwd

    with suppress(KeyError):
        user = pwd.getpwuid(owner).pw_name
        if user.startswith("vagus-") and not os.path.samestat(os.lstat(file), os.fstat(descriptor)):
            raise UnusableFile(
                f"is a link in a folder of {user}, which root does not follow: put the file itself there"
            )


def _describe_read_error(error: OSError, file: str | Path) -> str:
    if isinstance(error, FileNotFoundError) and os.path.islink(file):
        return f"is a symlink to {os.readlink(file)}, which does not exist"
    if isinstance(error, PermissionError):
        return permission_hint(str(file))
    known: dict[int | None, str] = {errno.ENOENT: "does not exist", errno.ELOOP: "is a symlink loop"}
    return known.get(error.errno, f"cannot be read: {error.strerror or error}")


# --- text ------------------------------------------------------------------------------------------------------------


def decode(data: bytes, errors: str = "strict") -> str:
    """Decode UTF-8 or UTF-16, with or without a byte-order mark, and normalize line endings. Raises UnusableFile."""
    try:
        text = _LINE_END.sub("\n", data.decode(json.detect_encoding(data), errors))
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise UnusableFile(f"line {line} {_NOT_UTF8 if any(data) else _HAS_NUL}") from None
    if errors == "strict" and "\0" in text:
        line = text.count("\n", 0, text.index("\0")) + 1
        raise UnusableFile(f"line {line} {_HAS_NUL}")
    return text


def trimmed(text: str) -> str:
    """Strip all kinds of whitespace and invisible characters from both ends of `text`."""
    while (stripped := text.strip().strip(INVISIBLE)) != text:
        text = stripped
    return text


def normalize_typography(text: str) -> str:
    """Replace typographic quotes, dashes and spaces with their ASCII forms, and drop invisible characters."""
    chars = (LOOKALIKES.get(char, " " if char.isspace() else char) for char in text if char not in INVISIBLE)
    return "".join(chars)


def first_line(text: str) -> str:
    """Return the first non-blank line, trimmed. Passwords, tokens and URLs are read from files this way."""
    return next((line for raw_line in text.split("\n") if (line := trimmed(raw_line))), "")
