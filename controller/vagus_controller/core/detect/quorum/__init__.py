"""Detects lost or endangered etcd quorum, and finds the cause."""
