from __future__ import annotations

import pytest

from unit.agent.names.machine import Machine


@pytest.fixture
def machine(tmp_path, monkeypatch):
    return Machine(tmp_path, monkeypatch)
