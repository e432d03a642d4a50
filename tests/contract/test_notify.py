"""Tests notification delivery through Apprise to a local HTTP server that accepts, fails or hangs."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import wording
from contract.hook import SECRET, Hook
from vagus_controller.config import Channel
from vagus_controller.core.incidents.notifications import Notice
from vagus_controller.models.records import Severity
from vagus_controller.models.views import ChannelView
from vagus_controller.notify import dispatcher
from vagus_controller.notify.dispatcher import Messenger
from vagus_controller.notify.sender import scrubbed, service_of
from vagus_lab.polling import until
from vagus_runtime.settings import ConfigError


class Desk:
    def __init__(self, *channels: Channel) -> None:
        self.persisted = 0
        self.sent: list[Notice] = []
        self.messenger = Messenger(channels, self.persist, self.sent.append, timeout_s=1.0)
        self.messenger.start()

    def persist(self) -> None:
        self.persisted += 1

    @property
    def view(self) -> ChannelView:
        return self.messenger.views(lambda _: "")[0]


@pytest.fixture
def desk_of(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., Desk]]:
    monkeypatch.setattr(dispatcher, "_RETRY_S", 0.05)
    monkeypatch.setattr(dispatcher, "_RETRY_MOST_S", 0.2)
    desks: list[Desk] = []

    def make(*channels: Channel) -> Desk:
        desks.append(Desk(*channels))
        return desks[-1]

    yield make
    for desk in desks:
        desk.messenger.stop()


def notice(incident: int = 1, what: str = "began", **changes: Any) -> Notice:
    fields: dict[str, Any] = {"title": f"incident {incident} {what}", "text": "Cause: a cable", "channel": "ops"}
    fields |= {"severity": Severity.CRITICAL, "what": what, "incident": incident}
    return Notice(**(fields | changes))


def test_notification_arrives_once_with_title_text_and_type(hook: Hook, desk_of: Callable[..., Desk]) -> None:
    desk = desk_of(Channel(name="ops", url=hook.url))
    desk.messenger.send([notice()])
    until(lambda: bool(desk.sent), "it is sent")
    [taken] = hook.taken
    assert (taken["title"], taken["message"], taken["type"]) == ("incident 1 began", "Cause: a cable", "failure")
    assert (desk.view.state, desk.view.sent, desk.view.waiting, desk.view.service) == ("works", 1, 0, "JSON")
    assert desk.persisted >= 1, "on disk before it is sent"


def test_notification_with_empty_text_does_not_block_the_queue(hook: Hook, desk_of: Callable[..., Desk]) -> None:
    """The text is empty when an incident ends without any move and `http.url` is not set."""
    desk = desk_of(Channel(name="ops", url=hook.url))
    desk.messenger.send([notice(1, "over", text=""), notice(2)])
    until(lambda: len(desk.sent) == 2 or desk.view.failed)
    assert [taken["message"] for taken in hook.taken] == ["Incident 1", "Cause: a cable"]


def test_failing_channel_is_retried_and_shown_as_failing(
    hook: Hook, desk_of: Callable[..., Desk], caplog: pytest.LogCaptureFixture
) -> None:
    hook.manner = "fails"
    desk = desk_of(Channel(name="ops", url=hook.url))
    desk.messenger.send([notice(1), notice(2)])
    until(lambda: hook.asked >= 3, "it is tried again")
    view = desk.view
    assert view.state == "fails"
    assert view.failure
    assert view.waiting == 2
    assert SECRET not in view.failure + "".join(desk.messenger.problems())
    assert len(desk.messenger.problems()) == 1
    hook.manner = "takes"
    until(lambda: len(desk.sent) == 2, "both arrive")
    assert [taken["title"] for taken in hook.taken] == ["incident 1 began", "incident 2 began"]
    assert desk.view.state == "works"
    assert desk.messenger.problems() == []
    assert SECRET not in caplog.text
    complaints = [
        record for record in caplog.records if record.name == "vagus.notify" and record.levelno > logging.INFO
    ]
    assert len(complaints) == 1, "told once, not at each attempt"


def test_hanging_channel_does_not_delay_other_channels(hook: Hook, desk_of: Callable[..., Desk]) -> None:
    other = Hook()
    try:
        hook.manner = "hangs"
        desk = desk_of(Channel(name="ops", url=hook.url), Channel(name="team", url=other.url))
        desk.messenger.send([notice(), notice(channel="team")])
        until(lambda: bool(other.taken), "the other one has it")
        until(lambda: desk.view.state == "fails", "the hanging one is given up for now")
        hook.manner = "takes"
        hook.free.set()
        until(lambda: len(desk.sent) == 2, "and has it too in the end")
        assert len(hook.taken) == 1
    finally:
        other.stop()


def test_incident_that_ends_before_delivery_sends_only_its_resolution(hook: Hook, desk_of: Callable[..., Desk]) -> None:
    hook.manner = "fails"
    desk = desk_of(Channel(name="ops", url=hook.url))
    desk.messenger.send([notice(1)])
    until(lambda: hook.asked >= 1, "it was tried")
    desk.messenger.send([notice(1, "over")])
    until(lambda: hook.asked >= 3, "and again")
    hook.manner = "takes"
    until(lambda: bool(desk.sent), "it is sent")
    assert [taken["title"] for taken in hook.taken] == ["incident 1 over"]
    assert desk.view.waiting == 0


def test_full_notification_queue_drops_the_oldest(hook: Hook, desk_of: Callable[..., Desk]) -> None:
    hook.manner = "hangs"
    desk = desk_of(Channel(name="ops", url=hook.url))
    desk.messenger.send([notice(0)])
    until(lambda: hook.asked == 1, "the first is being sent")
    desk.messenger.send(notice(number) for number in range(1, 151))
    assert desk.view.waiting == 100
    assert desk.view.dropped == 51
    unsent = [each.incident for each in desk.messenger.unsent()]
    assert unsent == list(range(51, 151))


def test_notification_in_flight_still_counts_as_unsent(hook: Hook, desk_of: Callable[..., Desk]) -> None:
    hook.manner = "hangs"
    desk = desk_of(Channel(name="ops", url=hook.url))
    desk.messenger.send([notice(1), notice(2)])
    until(lambda: hook.asked == 1, "the first is being sent")
    assert [each.incident for each in desk.messenger.unsent()] == [1, 2]


def test_channel_test_reports_success_or_failure(hook: Hook, desk_of: Callable[..., Desk]) -> None:
    desk = desk_of(Channel(name="ops", url=hook.url))
    assert desk.messenger.test("ops").result(30).delivered
    assert f"{wording.TEST_NOTIFICATION}, ops works." in hook.taken[0]["message"]
    hook.manner = "fails"
    failed = desk.messenger.test("ops").result(30)
    assert not failed.delivered
    assert failed.detail
    assert SECRET not in failed.detail
    with pytest.raises(KeyError):
        desk.messenger.test("nobody")


def test_unreachable_channel_fails_without_revealing_its_url(desk_of: Callable[..., Desk]) -> None:
    desk = desk_of(Channel(name="ops", url=f"json://127.0.0.1:1/{SECRET}"))
    found = desk.messenger.test("ops").result(30)
    assert not found.delivered
    assert SECRET not in found.detail


def test_channel_url_file_must_not_be_world_readable(hook: Hook, desk_of: Callable[..., Desk], tmp_path: Path) -> None:
    file = tmp_path / "hook"
    file.write_text(hook.url + "\n")
    file.chmod(0o644)
    desk = desk_of(Channel(name="ops", url_file=str(file)))
    found = desk.messenger.test("ops").result(30)
    assert "chmod 0640" in found.detail
    file.chmod(0o600)
    assert desk.messenger.test("ops").result(30).delivered


def test_changed_or_deleted_url_file_leaks_no_url_and_sender_survives(
    hook: Hook, desk_of: Callable[..., Desk], tmp_path: Path
) -> None:
    file = tmp_path / "hook"
    file.write_text(hook.url)
    file.chmod(0o600)
    desk = desk_of(Channel(name="ops", url_file=str(file)))
    assert desk.messenger.test("ops").result(30).delivered
    hook.stop()
    file.write_text("json://192.0.2.1/another")
    assert "127.0.0.1" not in desk.messenger.test("ops").result(30).detail
    file.unlink()
    found = desk.messenger.test("ops").result(30)
    assert not found.delivered
    assert "127.0.0.1" not in found.detail
    assert not desk.messenger.test("ops").result(30).delivered, "its thread goes on"


@pytest.mark.parametrize(
    ("url", "words"),
    [
        ("hunter2-hunter2", "is not a URL"),
        ("tgrm://hunter2-hunter2/1", "'tgrm' is not a service"),
        ("tgram://hunter2-hunter2", "tgram://{bot_token}"),
        ("json://", "json://{host}"),
    ],
)
def test_invalid_channel_url_error_omits_its_secrets(url: str, words: str) -> None:
    with pytest.raises(ConfigError) as caught:
        service_of(url)
    assert words in str(caught.value)
    assert "hunter2" not in str(caught.value)


def test_error_text_is_scrubbed_of_url_host_and_password() -> None:
    url = "mailto://ines:p%40ssword@mail.example.org?to=ops@example.org"
    words = f"could not reach mail.example.org as ines: {url}: p@ssword refused\nTraceback"
    told = scrubbed(words, url)
    for part in ("p@ssword", "p%40ssword", "mail.example.org"):
        assert part not in told
    assert "\n" not in told
