"""Detectors that find trouble with nodes, links, disks and etcd members, and load spikes.

Each detector turns reports into verdicts, which `verdict.py` defines.
"""
