"""Tests the layout of the doctor's output and of the agent's help, and that the agent's advice can be followed."""

from __future__ import annotations

import subprocess
from ipaddress import ip_address

import pytest
from msgspec.structs import replace

from support import wording
from support.sources import REPOSITORY, parsed, strings
from vagus_agent.__main__ import main
from vagus_agent.config import Config, MqttConfig, PathConfig, Peer, SteeringConfig
from vagus_agent.diagnostics.doctor_text import render
from vagus_agent.diagnostics.finding import Finding
from vagus_runtime.wrapping import wrap

CONFIG = Config(
    fleet="f",
    node="tokyo",
    addresses=(ip_address("10.99.0.1"),),
    paths=(PathConfig(name="overlay", interface="tailscale0"),),
    mqtt=MqttConfig(brokers=()),
    keys_file="/k",
    peers=(Peer(name="pi", addresses=(ip_address("10.99.0.2"),)),),
)
PASSED = Finding("ok", "keys", "the keys are fine")


def test_healthy_node_gets_a_verdict_and_the_details_on_request() -> None:
    brief, verbose = (render(CONFIG, [PASSED], 80, verbose=verbose) for verbose in (False, True))
    assert brief == f"tokyo is {wording.FIT}.\n\n1 check passed; --verbose shows the details.\n"
    assert verbose == f"tokyo is {wording.FIT}.\n\nPassed:\n  - the keys are fine\n"


@pytest.mark.parametrize("config", [replace(CONFIG, peers=()), replace(CONFIG, steering=SteeringConfig(enabled=False))])
def test_node_that_cannot_fail_over_is_not_called_ready(config: Config) -> None:
    assert render(config, [PASSED], 80, verbose=False).startswith("Found no problems on tokyo, which")


def test_findings_with_the_same_remedy_are_one_problem() -> None:
    findings = [Finding("problem", "ladder", f"route {number} is missing", "restart") for number in range(40)]
    assert render(CONFIG, findings, 80, verbose=False).splitlines() == [
        "Found 1 problem on tokyo.",
        "",
        "Problem: route 0 is missing.",
        "  Also: route 1 is missing.",
        "  Also: route 2 is missing.",
        "  The same fix applies to 37 more findings.",
        "  To do: restart.",
    ]
    assert "route 39" in render(CONFIG, findings, 80, verbose=True)


@pytest.mark.parametrize("length", [2, 9, 30])
def test_wrapped_command_can_be_pasted_into_a_shell(length: int) -> None:
    arguments = " ".join(f"--arg-{number}" for number in range(length))
    lines = wrap(f"{'some words ' * 6}then run `echo {arguments}`, and wait.", 80, "  To do: ", "    ")
    assert max(map(len, lines)) <= 80
    command = "\n".join(lines).split("`")[1]
    assert subprocess.check_output(["sh", "-c", command], text=True) == f"{arguments}\n"


def test_no_finding_sends_the_user_to_a_doctor() -> None:
    agent = REPOSITORY / "agent/vagus_agent"
    files = [*(agent / "diagnostics").rglob("*.py"), *agent.glob("*/findings.py")]
    referring = {
        file.name
        for file in files
        for text in strings(parsed(file))
        if "vagus-agent doctor" in text or "run the doctor" in text.lower()
    }
    assert referring == {"routes_command.py"}


@pytest.mark.parametrize(
    "command",
    [
        *("", "doctor", "routes", "routes show", "routes clear", "check-config", "bug-report", "example", "upgrade"),
        *("rollback", "setup", "uninstall", "run", "discover", "tunnel", "tunnel up", "tunnel down"),
    ],
)
def test_help_fits_80_columns(
    command: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    with pytest.raises(SystemExit):
        main([*command.split(), "--help"])
    assert max(map(len, capsys.readouterr().out.splitlines())) <= 80
