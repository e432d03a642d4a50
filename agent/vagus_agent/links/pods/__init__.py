"""Finds flannel's pod networks, and pings the peers' pod subnets. `failover/cluster` adapts them."""
