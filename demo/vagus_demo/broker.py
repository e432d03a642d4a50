"""The demo's MQTT broker, listening on ARGV[1]:ARGV[2]. It uses amqtt, which is pure Python and needs only pip."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Iterator

from amqtt.broker import Broker


class _Subscriptions(dict[str, object]):
    """A dict that can be changed during iteration, to work around a bug in amqtt.

    When a client connects, amqtt iterates over all subscriptions, and awaits inside the loop. If another client
    subscribes meanwhile, a plain dict raises RuntimeError. The new client then stays connected, but its messages are
    never processed.
    """

    def __iter__(self) -> Iterator[str]:
        return iter(list(self.keys()))


async def main() -> None:
    plugins = {"amqtt.plugins.authentication.AnonymousAuthPlugin": {"allow_anonymous": True}}
    listener = {"type": "tcp", "bind": ":".join(sys.argv[1:3])}
    broker = Broker({"listeners": {"default": listener}, "plugins": plugins})
    await broker.start()
    broker._subscriptions = _Subscriptions(broker._subscriptions)
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main())
