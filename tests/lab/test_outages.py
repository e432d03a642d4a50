"""Runs one row of the table in outages.py. The tier `tailscale` runs all of them."""

from lab import outages


def test_node_that_restarts_without_the_coordination_server_keeps_its_names_pods_and_subnets():
    outages.check_row(outages.everything_restarts_without_the_coordination_server)
