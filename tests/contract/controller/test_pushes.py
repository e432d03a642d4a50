"""Tests push checks against real controllers that share a broker, and have no nodes."""

import re
from contextlib import ExitStack

import httpx2

from contract.controller_process import CtlController
from vagus_lab.polling import until


def test_push_to_a_standby_reaches_the_owner_and_outlasts_a_takeover_and_a_restart(broker, webhook, tmp_path):
    first, second = (CtlController(broker, tmp_path / name) for name in ("a", "b") if not (tmp_path / name).mkdir())

    def wait_for(controller, words):
        until(lambda: words in " ".join(controller.ctl("why", "Backup").split()), lambda: controller.log, every_s=0.5)

    def wait_for_message(words):
        until(lambda: words in str(webhook.received), lambda: first.log + second.log, every_s=0.2)

    with ExitStack() as stack:
        for each in (first, second):
            each.write_settings("")
        settings = second.folder / "controller.toml"
        settings.write_text(settings.read_text().replace('name = "brain"', 'name = "second"'))
        first.start()
        stack.callback(first.stop, crash=True)
        first.ctl("notify", "add", "phone", stdin=f"{webhook.url}\n")
        path = re.search(r"/push/[\w-]+", first.ctl("checks", "add", "Backup", "--every", "1d"))[0]
        second.start()
        stack.callback(second.stop, crash=True)
        wait_for(second, "No push has arrived yet")

        httpx2.get(f"http://127.0.0.1:{second.port}{path}/7").raise_for_status()
        wait_for_message("exited with status 7")
        first.stop(crash=True)
        second.stop()
        second.start()
        wait_for(second, "exited with status 7")
        httpx2.get(f"http://127.0.0.1:{second.port}{path}").raise_for_status()
        wait_for(second, "Backup is up")
        assert path.removeprefix("/push/") not in first.log + second.log + str(webhook.received)
