from pathlib import Path

import pytest

from unit.agent.usage.usage_machine import UsageMachine


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> UsageMachine:
    return UsageMachine(tmp_path, monkeypatch)
