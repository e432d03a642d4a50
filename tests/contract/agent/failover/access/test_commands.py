"""Tests the commands that restore and remove the access rules without an agent, on the real kernel."""

from __future__ import annotations

from contextlib import closing

import pytest

from contract.netns import Netns
from support.access_samples import TUNNEL, VPS, filter_rule, policy, settings
from vagus_agent.diagnostics import access_rules
from vagus_agent.failover.access import table
from vagus_agent.overlay.saved_policy import PolicyFile

DESCRIPTION = ["nftables table vagus-access"]


@pytest.fixture
def node():
    with closing(Netns()) as netns:
        yield netns


@pytest.fixture
def config(tmp_path):
    return settings(state_dir=str(tmp_path))


def test_restore_follows_the_saved_rules(node, config):
    with node.inside():
        access_rules.restore(config)
        listing = access_rules.read_listing(config)
        assert (listing.state, listing.table) == ("no-rules", "ok")
        closed = len(table.fingerprint())
        PolicyFile(config.state_dir).save(policy(filter_rule(VPS.values(), first=22)))
        access_rules.restore(config)
        assert len(table.fingerprint()) > closed
        PolicyFile(config.state_dir).save(policy(filter_rule()))
        access_rules.restore(config)
        assert access_rules.read_listing(config) is None


def test_clear_keeps_the_rules_while_the_tunnel_exists(node, config):
    node.ip(f"link add {TUNNEL} type veth peer other")
    with node.inside():
        assert access_rules.clear(config) == ([], [])
        access_rules.restore(config)
        assert access_rules.clear(config) == ([], DESCRIPTION)
    node.ip(f"link delete {TUNNEL}")
    with node.inside():
        assert access_rules.clear(config) == (DESCRIPTION, [])
        assert not table.fingerprint()
