"""Tests notification delivery through Apprise to a local HTTP server that accepts, fails or hangs."""

from __future__ import annotations

import logging
from collections.abc import Callable
from pathlib import Path
from time import monotonic

import pytest

from contract.controller.notify.dispatcher_harness import DispatcherHarness, make_harness, make_notification
from contract.webhook_receiver import SECRET, WebhookReceiver
from support import wording
from vagus_controller.config import Channel
from vagus_controller.models.records import CauseView, Severity
from vagus_controller.notify import dispatcher
from vagus_controller.notify.delivery_record import DeliveryRecord
from vagus_controller.notify.sender import create_service, redact
from vagus_lab.polling import until
from vagus_runtime.settings import ConfigError

__all__ = ["make_harness"]


def test_notification_arrives_once_with_title_text_and_type(
    webhook: WebhookReceiver, make_harness: Callable[..., DispatcherHarness]
) -> None:
    harness = make_harness(Channel(name="ops", url=webhook.url))
    harness.dispatcher.send([make_notification()])
    until(lambda: bool(harness.sent), "it is sent")
    [payload] = webhook.received
    assert (payload["title"], payload["message"], payload["type"]) == ("incident 1 began", "Cause: a cable", "failure")
    assert (harness.view.state, harness.view.sent, harness.view.waiting, harness.view.service) == (
        "works",
        1,
        0,
        "JSON",
    )
    assert harness.persisted >= 1, "on disk before it is sent"


def test_notification_with_empty_text_does_not_block_the_queue(
    webhook: WebhookReceiver, make_harness: Callable[..., DispatcherHarness]
) -> None:
    """A notification has no text if its incident ended without any move and `http.url` gives no page to link to."""
    harness = make_harness(Channel(name="ops", url=webhook.url))
    harness.dispatcher.send([make_notification(1, "over", text=""), make_notification(2)])
    until(lambda: len(harness.sent) == 2 or harness.view.failed)
    assert [payload["message"] for payload in webhook.received] == ["Incident 1", "Cause: a cable"]


def test_rejected_notifications_do_not_block_later_ones_and_are_kept(webhook, make_harness, monkeypatch):
    monkeypatch.setattr(dispatcher, "_IN_ORDER_S", 0.1)
    webhook.rejects = b"spam"
    harness = make_harness(Channel(name="ops", url=webhook.url))
    harness.dispatcher.send([*(make_notification(n, text="spam") for n in (1, 2)), make_notification(3)])
    until(lambda: harness.sent and harness.view.state == "fails", "one arrives, and the rejection stays visible")
    assert [each.incident for each in harness.dispatcher.unsent()] == [1, 2]
    webhook.rejects = b""
    until(lambda: len(harness.sent) == 3, "the others arrive")


def test_failing_channel_is_retried_and_shown_as_failing(
    webhook: WebhookReceiver, make_harness: Callable[..., DispatcherHarness], caplog: pytest.LogCaptureFixture
) -> None:
    webhook.mode = "fails"
    harness = make_harness(Channel(name="ops", url=webhook.url))
    harness.dispatcher.send([make_notification(1), make_notification(2)])
    until(lambda: webhook.request_count >= 3, "it is tried again")
    view = harness.view
    assert view.state == "fails"
    assert view.failure
    assert view.waiting == 2
    assert SECRET not in view.failure + "".join(harness.dispatcher.problems())
    assert len(harness.dispatcher.problems()) == 1
    webhook.mode = "takes"
    until(lambda: len(harness.sent) == 2, "both arrive")
    assert [payload["title"] for payload in webhook.received] == ["incident 1 began", "incident 2 began"]
    assert harness.view.state == "works"
    assert harness.dispatcher.problems() == []
    assert SECRET not in caplog.text
    warnings = [record for record in caplog.records if record.name == "vagus.notify" and record.levelno > logging.INFO]
    assert len(warnings) == 1, "told once, not at each attempt"


def test_hanging_channel_does_not_delay_other_channels(
    webhook: WebhookReceiver, make_harness: Callable[..., DispatcherHarness]
) -> None:
    other = WebhookReceiver()
    try:
        webhook.mode = "hangs"
        harness = make_harness(Channel(name="ops", url=webhook.url), Channel(name="team", url=other.url))
        harness.dispatcher.send([make_notification(), make_notification(channel="team")])
        until(lambda: bool(other.received), "the other one has it")
        until(lambda: harness.view.state == "fails", "the hanging one is given up for now")
        webhook.mode = "takes"
        webhook.unblock.set()
        harness.wall += 30
        until(lambda: len(harness.sent) == 2, "and has it too in the end")
        assert len(webhook.received) == 1
    finally:
        other.stop()


def test_only_the_end_of_an_incident_is_sent_if_its_start_could_not_be_delivered(
    webhook: WebhookReceiver, make_harness: Callable[..., DispatcherHarness]
) -> None:
    webhook.mode = "fails"
    harness = make_harness(Channel(name="ops", url=webhook.url))
    harness.dispatcher.send([make_notification(1)])
    until(lambda: webhook.request_count >= 1, "it was tried")
    harness.dispatcher.send([make_notification(1, "over")])
    until(lambda: webhook.request_count >= 3, "and again")
    webhook.mode = "takes"
    until(lambda: bool(harness.sent), "it is sent")
    assert [payload["title"] for payload in webhook.received] == ["incident 1 over"]
    assert harness.view.waiting == 0


def test_full_queue_drops_the_oldest_notification(
    webhook: WebhookReceiver, make_harness: Callable[..., DispatcherHarness]
) -> None:
    webhook.mode = "hangs"
    harness = make_harness(Channel(name="ops", url=webhook.url))
    harness.dispatcher.send([make_notification(0)])
    until(lambda: webhook.request_count == 1, "the first is being sent")
    harness.dispatcher.send(make_notification(number) for number in range(1, 151))
    assert harness.view.waiting == 100
    assert harness.view.dropped == 51
    unsent = [notification.incident for notification in harness.dispatcher.unsent()]
    assert unsent == list(range(51, 151))


def test_notification_in_flight_still_counts_as_unsent(
    webhook: WebhookReceiver, make_harness: Callable[..., DispatcherHarness]
) -> None:
    webhook.mode = "hangs"
    harness = make_harness(Channel(name="ops", url=webhook.url))
    harness.dispatcher.send([make_notification(1), make_notification(2)])
    until(lambda: webhook.request_count == 1, "the first is being sent")
    assert [notification.incident for notification in harness.dispatcher.unsent()] == [1, 2]


def test_sending_a_test_notification_reports_success_or_failure(
    webhook: WebhookReceiver, make_harness: Callable[..., DispatcherHarness]
) -> None:
    harness = make_harness(Channel(name="ops", url=webhook.url))
    assert harness.dispatcher.test("ops").result(30).delivered
    assert f"{wording.TEST_NOTIFICATION}, ops works." in webhook.received[0]["message"]
    webhook.mode = "fails"
    failed = harness.dispatcher.test("ops").result(30)
    assert not failed.delivered
    assert failed.detail
    assert SECRET not in failed.detail
    with pytest.raises(KeyError):
        harness.dispatcher.test("nobody")


def test_unreachable_channel_fails_without_revealing_its_url(make_harness: Callable[..., DispatcherHarness]) -> None:
    harness = make_harness(Channel(name="ops", url=f"json://127.0.0.1:1/{SECRET}"))
    result = harness.dispatcher.test("ops").result(30)
    assert not result.delivered
    assert SECRET not in result.detail


def test_channel_url_file_must_not_be_world_readable(
    webhook: WebhookReceiver, make_harness: Callable[..., DispatcherHarness], tmp_path: Path
) -> None:
    file = tmp_path / "hook"
    file.write_text(webhook.url + "\n")
    file.chmod(0o644)
    harness = make_harness(Channel(name="ops", url_file=str(file)))
    result = harness.dispatcher.test("ops").result(30)
    assert "chmod 0640" in result.detail
    file.chmod(0o600)
    assert harness.dispatcher.test("ops").result(30).delivered


def test_error_does_not_reveal_a_channels_url_after_its_file_is_changed_or_deleted(
    webhook: WebhookReceiver, make_harness: Callable[..., DispatcherHarness], tmp_path: Path
) -> None:
    file = tmp_path / "hook"
    file.write_text(webhook.url)
    file.chmod(0o600)
    harness = make_harness(Channel(name="ops", url_file=str(file)))
    assert harness.dispatcher.test("ops").result(30).delivered
    webhook.stop()
    file.write_text("json://192.0.2.1/another")
    assert "127.0.0.1" not in harness.dispatcher.test("ops").result(30).detail
    file.unlink()
    result = harness.dispatcher.test("ops").result(30)
    assert not result.delivered
    assert "127.0.0.1" not in result.detail
    assert not harness.dispatcher.test("ops").result(30).delivered, "its thread goes on"


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("hunter2-hunter2", "is not a URL"),
        ("https://example.org/hunter2-hunter2", "replace https:// with jsons://"),
        ("HTTP://example.org/hunter2-hunter2", "replace http:// with json://"),
        ("tgrm://hunter2-hunter2/1", "'tgrm' is not a service"),
        ("tgram://hunter2-hunter2", "tgram://{bot_token}"),
        ("json://", "json://{host}"),
    ],
)
def test_invalid_channel_url_error_omits_its_secrets(url: str, expected: str) -> None:
    with pytest.raises(ConfigError) as caught:
        create_service(url)
    assert expected in str(caught.value)
    assert "hunter2" not in str(caught.value)


def test_host_and_password_of_a_channels_url_are_removed_from_error_messages() -> None:
    url = "mailto://ines:p%40ssword@mail.example.org?to=ops@example.org"
    error = f"could not reach mail.example.org as ines: {url}: p@ssword refused\nTraceback"
    redacted = redact(error, url)
    for part in ("p@ssword", "p%40ssword", "mail.example.org"):
        assert part not in redacted
    assert "\n" not in redacted


def test_telegram_gets_no_message_during_the_pause_that_it_asks_for(
    webhook: WebhookReceiver, make_harness: Callable[..., DispatcherHarness], monkeypatch: pytest.MonkeyPatch
) -> None:
    url = "tgram://123456789:abcdefg_hijklmnop/100"
    monkeypatch.setattr(type(create_service(url)), "notify_url", webhook.http_url)
    monkeypatch.setattr(type(create_service(url)), "request_rate_per_sec", 0)
    webhook.mode, webhook.reply = "fails", b'{"ok":false,"error_code":429,"parameters":{"retry_after":2}}'
    harness, started = make_harness(Channel(name="ops", url=url)), monotonic()
    harness.dispatcher.send([make_notification(1)])
    until(lambda: harness.view.failed, "the first attempt fails")
    webhook.mode = "takes"
    harness.dispatcher.send([make_notification(2)])
    until(lambda: harness.sent, "a notification is sent")
    assert monotonic() - started >= 2
    until(lambda: len(harness.sent) == 2, "both are sent")


def test_alert_after_a_failed_test_is_sent_at_once(
    webhook: WebhookReceiver, make_harness: Callable[..., DispatcherHarness], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dispatcher, "_RETRY_S", 3600)
    monkeypatch.setattr(dispatcher, "_MAX_RETRY_S", 3600)
    webhook.mode = "fails"
    harness = make_harness(Channel(name="ops", url=webhook.url))
    assert "500" in harness.dispatcher.test("ops").result(30).detail
    webhook.mode = "takes"
    harness.dispatcher.send([make_notification()])
    until(lambda: harness.sent, "it is sent")


def test_channel_survives_a_test_whose_caller_gave_up(
    webhook: WebhookReceiver, make_harness: Callable[..., DispatcherHarness]
) -> None:
    webhook.mode = "hangs"
    harness = make_harness(Channel(name="ops", url=webhook.url))
    running = harness.dispatcher.test("ops")
    until(lambda: webhook.request_count, "the test hangs")
    running.cancel()
    harness.dispatcher.test("ops").cancel()
    until(lambda: "no response within" in harness.view.failure, "the test fails")
    webhook.mode = "takes"
    harness.dispatcher.send([make_notification()])
    until(lambda: harness.sent, "it is sent")


@pytest.mark.parametrize(("option", "priorities"), [("", ["max", None]), ("&priority=low", ["low", "low"])])
def test_critical_ntfy_message_is_urgent_unless_the_url_sets_a_priority(
    webhook: WebhookReceiver, make_harness: Callable[..., DispatcherHarness], option: str, priorities: list[str | None]
) -> None:
    harness = make_harness(Channel(name="ops", url=f"{webhook.url.replace('json', 'ntfy')}?mode=private{option}"))
    harness.dispatcher.send([make_notification(1), make_notification(2, severity=Severity.WARNING)])
    until(lambda: len(harness.sent) == 2, "both are sent")
    assert [headers.get("X-Priority") for headers in webhook.headers] == priorities


def test_alert_about_the_line_waits_for_its_recovery_while_other_alerts_are_retried(webhook, make_harness):
    harness = make_harness(Channel(name="ops", url=webhook.url))
    line = CauseView(kind="controller", scope="fleet", target="", path="", state="connected")
    webhook.mode = "fails"
    harness.dispatcher.on_line(is_down=True, holds_alerts=True)
    harness.dispatcher.send([make_notification(1, cause=line), make_notification(2)])
    until(lambda: harness.dispatcher.count_failures() >= 2, "both have failed")
    webhook.mode = "takes"
    harness.dispatcher.on_line(is_down=False, holds_alerts=True)
    until(lambda: bool(harness.sent), "the other alert is sent")
    harness.dispatcher.send([make_notification(1, "over", cause=line, text_if_missed="the whole story")])
    until(lambda: len(harness.sent) == 2, "the recovery is sent")
    assert [(each.incident, each.text) for each in harness.sent] == [(2, "Cause: a cable"), (1, "the whole story")]


def test_alert_about_the_line_still_waits_for_its_recovery_after_a_restart(webhook: WebhookReceiver) -> None:
    channel = Channel(name="ops", url=webhook.url)
    line = CauseView(kind="controller", scope="fleet", target="", path="", state="connected")
    harness = DispatcherHarness(channel, start=False)
    harness.dispatcher.send([make_notification(1, cause=line), make_notification(2)])
    harness.dispatcher.restore({"ops": DeliveryRecord(failure="no route to host")})
    harness.dispatcher.on_line(is_down=False, holds_alerts=True)
    harness.dispatcher.start()
    try:
        until(lambda: bool(harness.sent), "the other alert is sent")
        assert [each.incident for each in harness.sent] == [2]
    finally:
        harness.dispatcher.stop()


def test_failed_alert_is_not_retried_while_its_incident_is_ending(webhook, make_harness):
    harness = make_harness(Channel(name="ops", url=webhook.url))
    webhook.mode = "fails"
    harness.dispatcher.hold_retries(frozenset({1}))
    harness.dispatcher.send([make_notification(1)])
    until(lambda: harness.dispatcher.count_failures() >= 1, "the first attempt has failed")
    webhook.mode = "takes"
    harness.dispatcher.send([make_notification(2)])
    until(lambda: bool(harness.sent), "the other alert is sent")
    assert [each.incident for each in harness.sent] == [2]
    harness.dispatcher.hold_retries(frozenset())
    until(lambda: len(harness.sent) == 2, "the alert is sent, because its fault has returned")
