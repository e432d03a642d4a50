"""Runs the etcd probe in the agent. A node without etcd does not load the probe."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING

from vagus_agent.base.component import Component
from vagus_agent.config import Config
from vagus_protocol.messages import Etcd

if TYPE_CHECKING:
    from vagus_agent.collectors.etcd import EtcdProbe


class EtcdWatch(Component):
    """`on_change` is called in the probe's thread, with the event loop. `EtcdProbe` describes `only_path`."""

    def __init__(
        self,
        config: Config,
        on_change: Callable[[asyncio.AbstractEventLoop, Etcd], None],
        only_path: Callable[[str], str],
    ) -> None:
        self.probe: EtcdProbe | None = None
        if config.etcd is not None:
            from vagus_agent.collectors import etcd

            addresses = [str(address) for address in config.addresses]
            self.probe = etcd.EtcdProbe(
                config.etcd, partial(on_change, asyncio.get_running_loop()), addresses, only_path
            )

    def latest(self) -> Etcd | None:
        return self.probe.latest(monotonic()) if self.probe is not None else None

    async def run(self) -> None:
        if self.probe is not None:
            self.probe.start()
        try:
            await super().run()
        finally:
            if self.probe is not None:
                self.probe.stop()
