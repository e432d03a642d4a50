"""Tests the schedules of push checks, and the requests that report a run."""

from datetime import datetime

import pytest
from litestar.exceptions import HTTPException

from vagus_controller.api.push_routes import as_message, parse_push
from vagus_controller.core.checks.push_runs import Push
from vagus_controller.models.push_schedule import next_due, validate
from vagus_controller.models.service_checks import PushSchedule


def at(text):
    return datetime.fromisoformat(text).timestamp()


@pytest.mark.parametrize(
    ("schedule", "pushed", "due"),
    [
        ("30 2 * * *", "2027-01-09T02:31+01:00", "2027-01-10T02:30+01:00"),
        # The job's clock is ten seconds ahead.
        ("30 2 * * *", "2027-01-09T02:29:50+01:00", "2027-01-10T02:30+01:00"),
        # 02:30 is skipped on 28 March, and repeated on 31 October.
        ("30 2 * * *", "2027-03-27T02:31+01:00", "2027-03-28T03:00+02:00"),
        ("30 2 * * *", "2027-03-28T03:01+02:00", "2027-03-29T02:30+02:00"),
        ("30 2 * * *", "2027-10-30T02:31+02:00", "2027-10-31T02:30+02:00"),
        ("30 2 * * *", "2027-10-31T02:31+02:00", "2027-11-01T02:30+01:00"),
        ("30 2 * * *", "2027-10-31T02:10+01:00", "2027-11-01T02:30+01:00"),
        ("30 * * * *", "2027-10-31T02:31+02:00", "2027-10-31T02:30+01:00"),
        ("30 * * * *", "2027-10-31T02:31+01:00", "2027-10-31T03:30+01:00"),
        ("@daily", "2027-03-28T00:01+01:00", "2027-03-29T00:00+02:00"),
    ],
)
def test_next_run_follows_the_jobs_own_clock(schedule, pushed, due):
    assert next_due(PushSchedule(schedule=schedule, timezone="europe/berlin"), at(pushed)) == at(due)


@pytest.mark.parametrize(
    ("fields", "field"),
    [
        ({"grace_s": 60}, "schedule"),
        ({"interval_s": 60, "schedule": "* * * * *", "timezone": "UTC"}, "schedule"),
        ({"interval_s": 0}, "interval_s"),
        ({"interval_s": float("nan")}, "interval_s"),
        ({"interval_s": 60, "grace_s": -1}, "grace_s"),
        ({"interval_s": 60, "timezone": "UTC"}, "timezone"),
        ({"schedule": "0 3 * * *"}, "timezone"),
        ({"schedule": "0 3 * * *", "timezone": "../../etc/passwd"}, "timezone"),
        *(
            ({"schedule": each, "timezone": "UTC"}, "schedule")
            for each in ("0 0 3 * * *", "@reboot", "61 * * * *", "0 0 30 2 *", "*/0 * * * *", "² * * * *")
        ),
    ],
)
def test_invalid_schedule_names_its_field(fields, field):
    assert validate(PushSchedule(**fields)).field == field


@pytest.mark.parametrize(
    ("action", "query", "push"),
    [
        ("", {}, Push("success")),
        ("start", {"rid": "1"}, Push("start")),
        ("fail", {}, Push("failure")),
        ("0", {}, Push("success", exit_status=0)),
        ("255", {}, Push("failure", exit_status=255)),
        ("log", {}, None),
        ("", {"status": "up", "msg": "OK", "ping": ""}, Push("success")),
        ("", {"status": "down", "ping": "1500"}, Push("failure", lasted_s=1.5)),
        ("", {"ping": "nan"}, Push("success")),
    ],
)
def test_requests_of_healthchecks_and_kuma_are_understood(action, query, push):
    assert parse_push(action, query) == push


@pytest.mark.parametrize("action", ["256", "-1", "$?", "stop", "٣"])
def test_unknown_action_is_no_success(action):
    with pytest.raises(HTTPException):
        parse_push(action, {})


def test_message_is_one_short_line_without_commands_or_the_token():
    assert as_message("\x1b[31mrun `rm x`\x1b[0m\r\n\u202e+ curl /push/s3cret\0", "s3cret") == "run rm x + curl /push/…"
    message = as_message("line\n" * 10_000 + "disk full", "s3cret")
    assert len(message) == 200
    assert message.endswith("disk full")
