"""Accepts the controller's assignments of paths, and saves them. `failover/selection` moves the traffic."""
