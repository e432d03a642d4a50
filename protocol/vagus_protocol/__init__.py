"""The protocol between agents and controllers: messages, topics, codec, signing and the probe packet.

This package does no I/O and reads no clock, so every result depends only on the arguments.
"""

# The version of the whole distribution. Both the build and the programs read it here, because importing
# `importlib.metadata` costs a megabyte of memory.
__version__ = "0.4.0"
