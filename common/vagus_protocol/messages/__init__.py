"""Defines every MQTT payload as a struct.

Durations are in seconds, and their names end in `_s`. Sizes are in bytes. A share is a fraction from 0 to 1. A missing
value is None, never 0. Messages carry durations instead of timestamps, because a node's wall clock may be wrong. Every
payload has a version field `v`. Receivers ignore unknown fields, and tolerate unknown values and longer lists
(see `tolerance.py`), so consecutive releases are compatible.

A controller numbers its messages with an epoch and a generation. The epoch increases when a controller becomes the
leader. The generation counts the changes within one epoch. A receiver compares (epoch, generation) with the last
message that it accepted, and refuses older messages.
"""

from vagus_protocol.messages.base import *
from vagus_protocol.messages.desired import *
from vagus_protocol.messages.event import *
from vagus_protocol.messages.orders import *
from vagus_protocol.messages.presence import *
from vagus_protocol.messages.report import *
from vagus_protocol.messages.roster import *
from vagus_protocol.messages.timers import *
from vagus_protocol.messages.upkeep import *
from vagus_protocol.messages.usage import *
