"""Monitors the machine, etcd, Kubernetes and services, and returns the results as parts of the agent's report."""
