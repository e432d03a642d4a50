"""Follows a busy CPU and a filling disk to their notifications and their recovery, in about 70 minutes.

The agent watches this machine itself, so the recovery needs a machine that is otherwise idle.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
import tomllib
from contextlib import ExitStack
from pathlib import Path

from support.notified import alerts, mention, recoveries
from support.toml_text import to_toml
from vagus_demo import settings
from vagus_lab.harness.hosts import HERE
from vagus_lab.harness.services import command
from vagus_lab.mosquitto import Mosquitto
from vagus_lab.polling import until
from vagus_lab.ports import free_port
from vagus_protocol.health import DEFAULT_DISK_USED

DISK_BYTES, FULL_AFTER_S = 1 << 30, 6000
# A load spike would name the same process, and take the place of the fault under test.
CHANNEL = '[load]\nenter_per_core = 1000.0\n[[notify.channel]]\nname = "owner"\nurl = "json://127.0.0.1:{}/hook"\n'


def test_busy_cpu_and_filling_disk(tmp_path):
    inbox, disk, hook = tmp_path / "inbox", tmp_path / "disk", free_port()
    inbox.touch()
    disk.mkdir()
    with Mosquitto() as broker, ExitStack() as stack:

        def spawn(*argv):
            process = stack.enter_context(subprocess.Popen([*map(str, argv)]))
            stack.callback(process.kill)
            return process

        controller = tomllib.loads(settings.controller_toml(tmp_path, ["pi"], broker.port, free_port()))
        # The demo's settings ignore every machine fault. This test needs them, except for the root disk's.
        controller["health"] = [{"name": "/"}]
        agent = settings.single_agent_toml(tmp_path, "pi", broker.port)
        files = {
            "controller.toml": to_toml(controller) + CHANNEL.format(hook),
            "agent.toml": f'{agent}[report]\nmounts = ["{disk}"]\n[probe]\nport = {free_port()}\n',
            "fleet.key": os.urandom(32).hex(),
            "password": os.urandom(16).hex(),
        }
        settings.write({tmp_path / name: text for name, text in files.items()})
        keys = [*command("vagus-controller"), "node-keys", "pi", "--config", tmp_path / "controller.toml"]
        settings.write({tmp_path / "keys.toml": subprocess.check_output(keys, text=True)})
        spawn(sys.executable, HERE / "webhook.py", hook, inbox)
        spawn(*command("vagus-controller"), "run", "--config", tmp_path / "controller.toml")
        script = f'mount -t tmpfs -o size={DISK_BYTES} none "$0" && touch "$0/log" && exec "$@"'
        run_agent = [*command("vagus-agent"), "run", "--config", tmp_path / "agent.toml"]
        log = Path(f"/proc/{spawn('unshare', '--mount', 'sh', '-c', script, disk, *run_agent).pid}/root{disk}/log")
        until(log.exists, "the disk is mounted")
        loop = f"import time\nend = time.monotonic() + {FULL_AFTER_S}\nwhile time.monotonic() < end: pass"
        busy = [spawn("chrt", "--idle", "0", sys.executable, "-c", loop) for _ in range(os.cpu_count())]
        started_at = time.monotonic()

        def fill_and_look():
            with log.open("ab") as file:
                share = (time.monotonic() - started_at) / FULL_AFTER_S
                os.posix_fallocate(file.fileno(), 0, 1 + int(DISK_BYTES * share))
            # The alert about the CPU names the busy process.
            return mention(alerts(inbox.read_text()), "python", str(disk))

        # The disk stays below the limit on used space, so only the forecast can raise its alert.
        until(fill_and_look, inbox.read_text, timeout_s=(DEFAULT_DISK_USED - 0.05) * FULL_AFTER_S, every_s=5)
        log.unlink()
        for process in busy:
            process.kill()
        read = inbox.read_text
        until(lambda: mention(recoveries(read()), "CPU", str(disk)), read, timeout_s=1800, every_s=5)
