"""Tests the subscription to tailscaled's events against a server on a Unix socket."""

import asyncio
import tempfile
from contextlib import closing

import pytest

from vagus_agent.config import TailscaleConfig
from vagus_agent.overlay import events


@pytest.mark.parametrize(("head", "expected"), [(b"HTTP/1.1 200 OK", 3), (b"HTTP/1.1 403 Forbidden", 0), (b"\xff", 0)])
def test_each_event_of_an_accepted_subscription_is_announced(head: bytes, expected: int) -> None:
    announced = []

    async def main(path: str) -> None:
        clients = asyncio.Queue()
        handled = asyncio.Event()
        async with await asyncio.start_unix_server(lambda *client: clients.put_nowait(client), path):
            settings = TailscaleConfig(socket=path, timeout_s=60)
            listening = asyncio.create_task(events.listen(settings, lambda: (announced.append(1), handled.set())))
            reader, writer = await clients.get()
            with closing(writer):
                await reader.readuntil(b"\r\n\r\n")
                writer.write(head + b"\r\n\r\n" + (b"" if expected else b"access denied"))
                for _ in range(expected):
                    writer.write(b'{"State": 6}\n')
                    await asyncio.wait_for(handled.wait(), 60)
                    handled.clear()
            await listening

    with tempfile.TemporaryDirectory(prefix="vagus-") as folder:
        asyncio.run(main(f"{folder}/api"))
    assert len(announced) == expected


@pytest.mark.parametrize(("field", "is_news"), [(b"null", False), (b"6", True), (b"{}", True)])
def test_event_without_content_is_not_announced(field, is_news):
    event = b'{"Version":"1.102.5","ErrMessage":null,"State":%b,"NetMap":null}\n' % field
    announced = []

    async def tailscaled(reader, writer):
        with closing(writer):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
            writer.write(2 * (b"%x\r\n%b\r\n" % (len(event), event)))

    async def main(path):
        async with await asyncio.start_unix_server(tailscaled, path):
            await events.listen(TailscaleConfig(socket=path, timeout_s=60), lambda: announced.append(1))

    with tempfile.TemporaryDirectory(prefix="vagus-") as folder:
        asyncio.run(main(f"{folder}/api"))
    assert bool(announced) == is_news


def test_stopped_tailscaled_ends_the_subscription_without_an_event() -> None:
    asyncio.run(events.listen(TailscaleConfig(socket="/nonexistent/tailscaled.sock"), pytest.fail))
