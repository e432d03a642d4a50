"""The base classes and the field types of all messages."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta, Struct

VERSION = 1

# A name must be valid as an MQTT topic level, a file name and a systemd unit name. A name must not contain "--", which
# separates the two names of a pair. The final lookahead is needed because `$` also matches before a trailing newline.
# The pattern is optimized for speed, because every report contains a dozen names.
NAME_PATTERN = r"^(?!.*--)[a-z0-9][a-z0-9._-]{0,62}(?<![._-])$(?!\n)"
Name = Annotated[str, Meta(pattern=NAME_PATTERN)]
Text = Annotated[str, Meta(max_length=1024)]
Count = Annotated[int, Meta(ge=0, le=2**63 - 1)]
# Numbers are bounded so that calculations on an untrusted report cannot overflow or produce infinity.
Number = Annotated[float, Meta(ge=-1e12, le=1e12)]
Seconds = Annotated[float, Meta(ge=0, le=1e12)]
Share = Annotated[float, Meta(ge=0, le=1)]


class Message(Struct, frozen=True, kw_only=True, omit_defaults=True, repr_omit_defaults=True, gc=False):
    """Base class for the parts of a payload.

    Messages are excluded from garbage collection, to save time on a controller that holds very many of them. This is
    safe because messages never form reference cycles.
    """


class Payload(Message, frozen=True, kw_only=True):
    """Base class for the complete payload of an MQTT topic."""

    v: Literal[1]
