"""The formats of durations, which the controller shares with the doctor."""

from vagus_protocol.durations import duration as duration
from vagus_protocol.durations import seconds as seconds
