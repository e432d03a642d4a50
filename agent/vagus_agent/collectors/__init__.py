"""Collectors that monitor the machine, etcd, Kubernetes and services. They return protocol messages."""
