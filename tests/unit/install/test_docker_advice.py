"""Tests the advice of a controller that runs in Docker."""

from __future__ import annotations

import ast

import pytest

from vagus_install import bundle, docker


@pytest.mark.parametrize(
    ("usual", "in_docker"),
    [
        ("run `sudo vagusctl status`", "run `docker compose exec vagus vagusctl status`"),
        ("sudo vagus-controller users list", "docker compose exec vagus vagus-controller users list"),
        ("sudo systemctl reload vagus-controller", "docker compose exec vagus systemctl reload vagus-controller"),
        ("see `sudo journalctl -u vagus-controller`", "see `docker compose logs`"),
        ("(`systemctl status vagus-controller`)", "(`docker compose logs`)"),
        ("sudo vagus-agent doctor", "sudo vagus-agent doctor"),
        ("sudo systemctl restart vagus-agent", "sudo systemctl restart vagus-agent"),
    ],
)
def test_only_commands_for_a_controller_in_docker_change(usual, in_docker, monkeypatch):
    assert docker.adapt(usual) == usual
    monkeypatch.setenv("VAGUS_IN_DOCKER", "1")
    assert docker.adapt(usual) == in_docker


def test_join_line_gives_the_docker_command_for_a_missing_platform(monkeypatch):
    monkeypatch.setenv("VAGUS_IN_DOCKER", "1")
    sources = dict(ast.literal_eval(bundle.build_script("line", {}).partition("\n")[0].removeprefix("SOURCES = ")))
    for name, source in sources.items():
        compile(source, name, "exec")
    line_text = {}
    exec(sources["vagus_install.line_text"], line_text)
    advice = line_text["missing_platform"]("armv7l")
    assert "echo VAGUS_PLATFORM=armv7l >> .env && docker compose up -d --build\n" in advice
