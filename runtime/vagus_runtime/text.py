"""Text that people write and save: settings, keys, passwords, tokens, URLs, certificates.

Editors and other systems save the same words as other bytes. What a file marks is decoded (a byte-order mark, UTF-16),
what nobody can mean is taken away (the mark itself, any kind of line ending, blanks around a secret), and what has two
meanings is refused. No message here holds anything of the text: it may be a secret.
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
# Of certificates: a system's whole bundle has a quarter of a megabyte.
MAX_BUNDLE_BYTES: Final = 8 << 20
# What a pipe is waited for: a program that is to write a secret may ask a person first.
_WRITER_S: Final = 1.0
_PIPE_S: Final = 20.0

_MARKS: Final = (
    # The longer one first: UTF-32's begins with UTF-16's.
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
_LINE_END: Final = re.compile("\r*\n|\r")
# Shown by no editor: a mark in the middle of joined files, and what web pages and chats leave.
UNSEEN: Final = "\ufeff\u200b\u200c\u200d\u200e\u200f\u2060"
# What word processors, phones and chats put in the place of what was typed.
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
    """Why a file or its text cannot be used, without the file's name."""


class Missing(Unusable):
    """There is no such file."""


# --- files -----------------------------------------------------------------------------------------------------------


def read(file: str | Path, most: int = MAX_BYTES) -> tuple[bytes, int]:
    """The bytes of `file`, and its mode. Raises Unusable; never waits for long, whatever `file` is."""
    try:
        kind = os.stat(file).st_mode
        for is_kind, words in _KINDS:
            if is_kind(kind):
                raise Unusable(words)
        # Without it, a named pipe without a writer holds us for good.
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
    """One of our services could make root read any file, by a link in its own folder."""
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
    """What a pipe holds, such as the shell's <(command), until its writer is done."""
    data, deadline = b"", monotonic() + _PIPE_S
    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    # While nobody has opened it for writing, a read finds its end, and not that there is nothing yet.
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
    """The text in `data`, its lines ended by \\n. Raises Unusable."""
    encoding, start = _encoding(data)
    try:
        text = data[start:].decode(encoding)
    except UnicodeDecodeError as error:
        line = len(_LINE_END.findall(data[start : start + error.start].decode(encoding, "replace"))) + 1
        raise Unusable(
            f"line {line} is not valid {encoding.upper()}: save the file as UTF-8, or convert it with `iconv -f "
            "WINDOWS-1252 -t UTF-8`"
        ) from None
    # An old editor's end of the file.
    text = _LINE_END.sub("\n", text.removesuffix("\x1a"))
    if "\0" in text:
        line = text.count("\n", 0, text.index("\0")) + 1
        raise Unusable(
            f"line {line} contains NUL bytes: the file is corrupt (a power cut can do that) or not UTF-8; recreate it"
        )
    return text


def _encoding(data: bytes) -> tuple[str, int]:
    """As the file marks it, and the length of the mark. Nobody writes a zero byte: beside a letter it is UTF-16."""
    for mark, encoding in _MARKS:
        if data.startswith(mark):
            return encoding, len(mark)
    if len(data) % 2 == 0 and data[:1] != data[1:2] and b"\0" in data[:2]:
        return ("utf-16-le" if data[1:2] == b"\0" else "utf-16-be"), 0
    return "utf-8", 0


def is_marked(data: bytes) -> bool:
    """Whether it says by itself how it is to be read."""
    return _encoding(data) != ("utf-8", 0)


def trimmed(text: str) -> str:
    """Without the blanks around it, of any kind, and what no editor shows."""
    while (less := text.strip().strip(UNSEEN)) != text:
        text = less
    return text


def plain(text: str) -> str:
    """As a keyboard types it: without typographic quotes, dashes and blanks."""
    letters = (LOOKALIKES.get(each, " " if each.isspace() else each) for each in text if each not in UNSEEN)
    return "".join(letters)


def first_line(text: str) -> str:
    """The first line that is not blank, without the blanks around it: how a file holds a password, a token or a URL."""
    return next((line for each in text.split("\n") if (line := trimmed(each))), "")
