"""Detectors for load spikes and for problems with nodes, links, disks and etcd members.

Each detector turns the agents' reports into verdicts. A verdict is the current state of one node, one link or the etcd
quorum, with its severity and reason (see `verdict.py`).
"""
