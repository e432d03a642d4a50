"""Lets `vagusctl why` and `vagusctl events` take the name of a check."""

from __future__ import annotations

from typing import Final, Literal
from urllib.parse import quote

from rich.console import Console

from vagus_controller.ctl import tables
from vagus_controller.ctl.client import ApiClient, CtlError, decode
from vagus_controller.ctl.grid import TableColumn
from vagus_controller.ctl.prose import explain, heading, hint, with_stop
from vagus_controller.models.phrases import uptime_percent
from vagus_controller.models.service_checks import CheckDetailView, CheckOutage, PushView, ServiceCheckView
from vagus_faults.check_names import CHECK_PREFIX

_OUTAGES: Final = 5


def fetch_check(client: ApiClient, subject: str) -> bytes | None:
    """Return the check with this name as JSON, or None if there is none."""
    try:
        return client.request("GET", f"/checks/{quote(subject.removeprefix(CHECK_PREFIX), safe='')}")
    except CtlError:
        return None


def history_subject(client: ApiClient, subject: str) -> str:
    """Return the subject of a check's events. A node of the same name comes first, unless "check:" is in front."""
    if "--" in subject or (data := fetch_check(client, subject)) is None:
        return subject
    return subject if is_node(client, subject) else decode(data, CheckDetailView).subject


def is_node(client: ApiClient, name: str) -> bool:
    try:
        client.request("GET", f"/nodes/{quote(name, safe='')}")
    except CtlError:
        return False
    return True


def describe_mute(check: ServiceCheckView) -> str:
    return "" if check.muted_until is None else f"muted until {tables.format_time(check.muted_until)} UTC"


def print_push_command(console: Console, push: PushView) -> None:
    if push.command:
        console.print("Run this right after the job, as in `your-job; curl …`:", markup=False, highlight=False)
        console.print(push.command, markup=False, highlight=False, soft_wrap=True)


def _describe_source(check: CheckDetailView) -> tuple[str | Literal[False], ...]:
    time = check.response_s is not None and tables.duration(check.response_s)
    if (push := check.push) is None:
        can_move = not (check.pinned or check.logs_in)
        return (
            f"{check.node} checks {check.address}" + (", and another node can take over" if can_move else ""),
            check.logs_in and "It logs in",
            time and f"It answers in {time}",
        )
    is_up = check.state == "up"
    return (
        f"It expects {check.address}, with a grace time of {tables.duration(push.grace_s)}",
        is_up and push.pushed_at is not None and f"The last push arrived at {tables.format_time(push.pushed_at)} UTC",
        is_up and push.message and f'It said: "{push.message}"',
        time and f"The last run took {time}",
    )


def print_check(console: Console, check: CheckDetailView) -> None:
    details = (
        check.reason,
        *_describe_source(check),
        check.uptime is not None
        and f"Its uptime is {uptime_percent(check.uptime)} over {tables.duration(check.observed_s)}",
        check.declared_by and f"It is set in controller.toml on {check.declared_by}",
        check.critical and "Its alert is critical",
        check.muted_until is not None and f"It is {describe_mute(check)}",
    )
    explain(console, f"{check.name} is {check.state}.", check.severity, *(with_stop(each) for each in details if each))
    if check.push:
        print_push_command(console, check.push)
    if check.outages:
        heading(console, "Latest outages")
        columns = (TableColumn("began (UTC)"), TableColumn("lasted"), TableColumn("what happened", wraps=True))
        rows = [(tables.format_time(each.at), _length(each), each.reason) for each in check.outages[:_OUTAGES]]
        tables.table(console, columns, rows, "")
    if check.incident is not None:
        hint(console, f"For its incident, run `sudo vagusctl incident {check.incident}`.")


def _length(outage: CheckOutage) -> str:
    if outage.lasted_s is not None:
        length = tables.duration(outage.lasted_s) + (" so far" if outage.ongoing else "")
    else:
        length = f"at least {tables.duration(outage.down_s + outage.unseen_s)}" if outage.down_s else "unknown"
    return f"{length} ({tables.duration(outage.unseen_s)} unseen)" if outage.unseen_s >= 1 else length
