"""Detects disagreements between Kubernetes and vagus about a node."""
