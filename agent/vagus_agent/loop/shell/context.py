"""What the daemon gives to each group of components that it creates."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from vagus_agent.base.settings.loader import AgentKeys
from vagus_agent.base.settings.manager import ConfigManager
from vagus_agent.loop.shell.news import News
from vagus_agent.loop.shell.peers import PeerSources
from vagus_agent.uplink.events import EventPublisher, HealthEvents


@dataclass(frozen=True, kw_only=True)
class AgentContext:
    """`session` identifies this run of the agent. `settings.config` is the current configuration."""

    session: str
    keys: AgentKeys
    settings_dir: Path
    settings: ConfigManager
    peers: PeerSources
    news: News
    events: EventPublisher
    health: HealthEvents
