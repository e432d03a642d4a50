"""The protocol between agents and controllers: messages, topics, codec, signing and the probe packet.

This package does no I/O and reads no clock, so every result depends only on the arguments.
"""

# The version of all vagus packages. The build reads this constant. The programs read it too, instead of using
# `importlib.metadata`, because importing that module costs a megabyte of memory.
__version__ = "0.11.0"
