"""Tests that inventory values get the types of their settings."""

from __future__ import annotations

import pytest

from vagus_controller.config import Channel
from vagus_inventory.coercion import coerce
from vagus_inventory.yaml_source import SourceIndex


def test_setting_with_an_automatic_default_is_a_number() -> None:
    channel = coerce({"wait_s": 60, "repeat_s": "600"}, Channel, "channel", SourceIndex([]), pytest.fail)
    assert channel == {"wait_s": 60, "repeat_s": 600}
