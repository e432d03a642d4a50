"""Reading the Wi-Fi signal from /proc/net/wireless."""

from __future__ import annotations

import pytest

from vagus_agent.collectors.sensors import Sensors

TABLE = """\
Inter-| sta-|   Quality        |   Discarded packets               | Missed | WE
 face | tus | link level noise |  nwid  crypt   frag  retry   misc | beacon | 22
 wlan0: 0000   52.  -58.  -256        0      0      0    143      0        0
 wlan1: 0000    0  -256  -256        0      0      0      0      0        0
"""


@pytest.mark.parametrize(("interface", "dbm"), [("wlan0", -58), ("wlan1", None), ("lan0", None), ("", None)])
def test_signal_is_that_of_the_given_interface(interface, dbm):
    assert Sensors("/sys", {"/proc/net/wireless": TABLE}.get).wifi_signal("/proc", interface, 0.0) == dbm
