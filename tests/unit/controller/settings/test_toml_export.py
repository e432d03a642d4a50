"""Tests that settings made at run time can be exported and appended to the settings file unchanged."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from msgspec import UNSET

import vagus_controller
from vagus_controller.config import Channel, Threshold, Window
from vagus_controller.models.names import name_key
from vagus_controller.settings.additions import Additions, merge
from vagus_controller.settings.loader import load
from vagus_controller.settings.toml_export import as_toml

SHIPPED = (Path(vagus_controller.__file__).parent / "examples/controller.toml").read_text()
TEXTS = st.text(st.characters(exclude_categories=("Cs",)), min_size=1, max_size=20).filter(name_key)
WINDOWS = st.builds(
    Window,
    at=st.sampled_from(["sun 02:00-04:00", "2026-12-24 22:00-02:00"]),
    reason=TEXTS,
    scope=st.just("site"),
    target=TEXTS,
)
CHANNELS = st.builds(
    Channel,
    name=st.sampled_from(["ops", "night-watch", "a"]),
    url_file=st.just("/etc/vagus/hook"),
    severities=st.lists(st.sampled_from(["unknown", "critical"]), min_size=1, max_size=2, unique=True).map(tuple),
    kinds=st.sampled_from([(), ("quorum",), ("link", "load")]),
    sites=st.lists(TEXTS, max_size=2).map(tuple),
    quiet=st.sampled_from([(), ("* 22:00-06:00",)]),
    quiet_severities=st.sampled_from([(), ("critical",)]),
    repeat_s=st.sampled_from([UNSET, 0.0, 60.0, 14_400.0, 90.5]),
    recovery=st.booleans(),
)

NUMBER = st.none() | st.sampled_from([0.5, 1.0, 0.07])
THRESHOLDS = st.builds(
    Threshold,
    scope=st.just("site"),
    target=st.sampled_from(["tokyo", "austin"]),
    load_per_core=NUMBER,
    disk_used=st.just(0.9),
    link_loss=NUMBER,
)


@pytest.mark.slow
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture], deadline=None)
@given(
    st.lists(WINDOWS, max_size=3, unique=True),
    st.lists(CHANNELS, max_size=2, unique_by=lambda each: each.name),
    st.lists(THRESHOLDS, max_size=2, unique_by=lambda each: each.target),
)
def test_exported_settings_load_when_appended_to_example_config(
    tmp_path: Path, windows: list[Window], channels: list[Channel], thresholds: list[Threshold]
) -> None:
    additions = Additions(windows=dict(enumerate(windows, 1)), channels=tuple(channels), thresholds=tuple(thresholds))
    file = tmp_path / "controller.toml"
    file.write_text(SHIPPED)
    base = load(file)
    file.write_text(f"{SHIPPED}\n{as_toml(additions)}")
    assert load(file) == merge(base, additions)
