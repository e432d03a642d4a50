"""Reads which path the kernel uses for each peer. It changes nothing; `failover/routing` does."""
