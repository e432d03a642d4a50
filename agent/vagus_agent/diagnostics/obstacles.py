"""TEMPORARY: until daemon.py imports from `diagnostics.model`."""

from vagus_agent.diagnostics.model import AgentStatus

__all__ = ["AgentStatus"]
