"""Tests reading a kubeconfig's entries in the styles that YAML allows."""

from __future__ import annotations

import pytest

from vagus_agent.collectors.kubeconfig import _parse_entries

SERVER, CA = "https://[::1]:6443", "/my certs/ca,1.pem"


@pytest.mark.parametrize(
    "content",
    [
        f"# {{server: old}}\n- cluster:\n    server: {SERVER}  # ours, server: x\n    certificate-authority: {CA} \n",
        f"clusters: [{{cluster: {{server: '{SERVER}', certificate-authority: {CA}}}, name: a}}]",
        f"cluster: {{\n  certificate-authority: {CA},\n  server: '{SERVER}'\n}}",
        f'{{\n  "server": "{SERVER}",\n  "certificate-authority": "{CA}"\n}}',
    ],
)
def test_entries_are_read_in_block_and_flow_style(content: str) -> None:
    assert _parse_entries(content) == {"server": SERVER, "certificate-authority": CA}
