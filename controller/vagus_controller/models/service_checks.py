"""The owner's checks of services, as the controller stores them and as the API shows them."""

from __future__ import annotations

from typing import Final, Literal

from msgspec import Struct

from vagus_controller.models.records import Severity, View
from vagus_protocol.messages import CheckOrder

UptimeRange = Literal["24h", "30d"]
# The option of a check that a trial suggests, if any.
CheckOption = Literal["", "self-signed", "certificate", "status", "timeout", "text", "node"]
# The fields of a `StoredCheck` that `[[checks]]` in the settings file decides.
DECLARED_FIELDS: Final = (
    *("target", "node", "pinned", "accept_self_signed", "status", "timeout_s", "public", "critical"),
    *("push", "login"),
)
# The `target` of every push check, and the path under which the controller receives their pushes.
PUSH_TARGET: Final = "push:"
PUSH_PATH: Final = "/push/"
_DEFAULT_GRACE_S: Final = 3600.0


class PushSchedule(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """When a job pushes: at least every `interval_s` seconds, or on a cron `schedule` in `timezone`."""

    interval_s: float | None = None
    schedule: str = ""
    timezone: str = ""
    grace_s: float | None = None

    @property
    def effective_grace_s(self) -> float:
        return self.grace_s or min(self.interval_s or _DEFAULT_GRACE_S, _DEFAULT_GRACE_S)


class CheckLogin(Struct, frozen=True, kw_only=True):
    """The secret `headers` of a check, and the only `server` that may get them. `id` is new after every change."""

    id: str
    server: str
    headers: tuple[str, ...]

    def __repr__(self) -> str:
        return f"CheckLogin({self.id})"


class StoredCheck(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A check, which is stored under its name. One without a `target` has been removed."""

    # It includes an expected text; see `checks.with_text`.
    target: str = ""
    node: str = ""
    accept_self_signed: bool = False
    # The fingerprint of the accepted certificate, or "" until a node has seen it.
    certificate: str = ""
    status: int | None = None
    timeout_s: float | None = None
    public: bool = False
    # The check's ID, or "" if that is its name.
    id: str = ""
    # Whether the owner has chosen the node. No other node takes over then.
    pinned: bool = False
    critical: bool = False
    # The Unix time until which the check sends no notifications.
    muted_until: float = 0.0
    # The controller whose settings file has the check, or "" if it was added on the page or with vagusctl.
    declared_by: str = ""
    # When the check last changed, in Unix milliseconds. This is all that release 0.10 knows of the stamps.
    changed_ms: int = 0
    # The schedule of a push check, and the secret part of its URL.
    push: PushSchedule | None = None
    token: str = ""
    login: CheckLogin | None = None

    def order(self, name: str) -> CheckOrder:
        return CheckOrder(
            name=name,
            target=self.target,
            accept_self_signed=self.accept_self_signed,
            status=self.status,
            certificate=self.certificate,
            timeout_s=self.timeout_s,
            login_id=self.login.id if self.login else "",
        )


class UptimeSlot(View, frozen=True, kw_only=True):
    """For how long a check passed and failed in the interval that starts `at`. The rest of it was unseen."""

    at: int
    up_s: float
    down_s: float
    severity: Severity


class CheckOutage(View, frozen=True, kw_only=True):
    """A period in which a check was down. `lasted_s` is null if vagus did not see its end.

    vagus saw it down for `down_s` seconds. `unseen_s` is the length of the gaps in between, such as a restart.
    """

    at: float
    lasted_s: float | None
    ongoing: bool
    reason: str
    down_s: float = 0.0
    unseen_s: float = 0.0


class PushView(View, frozen=True, kw_only=True):
    """The schedule of a push check, and its job's latest run. Times are Unix times."""

    interval_s: float | None = None
    schedule: str = ""
    timezone: str = ""
    grace_s: float
    # The URL with its token, and the command to run right after the job. Both are "" for viewers.
    url: str = ""
    command: str = ""
    pushed_at: float | None = None
    due_at: float | None = None
    # The start of the run that is under way.
    started_at: float | None = None
    message: str = ""


class ServiceCheckView(View, frozen=True, kw_only=True):
    """A check and its latest result. `uptime` is the share of `observed_s` in which it was up."""

    # The ID outlasts a rename. For a check from agent.toml, it is "NAME@NODE".
    id: str = ""
    name: str
    # The node that runs the check now, and whether it is the only one that may. A push check has none.
    node: str
    pinned: bool = False
    # The target without its path and query, which may contain a token.
    address: str = ""
    # The whole target. It is "" for viewers, and for a check from agent.toml.
    target: str = ""
    # The text that the page must contain. It is "" for viewers.
    text: str = ""
    # Whether the check comes from the node's agent.toml, and so cannot be changed here.
    in_file: bool = False
    # The controller whose controller.toml has the check, if any. Only its mute and certificate can be changed here.
    declared_by: str = ""
    accept_self_signed: bool = False
    # The fingerprint of the self-signed certificate that is accepted.
    certificate: str = ""
    # The expected HTTP status. Without one, any status below 400 passes.
    status: int | None = None
    # The time limit, unless it is the default of 10 s.
    timeout_s: float | None = None
    public: bool = False
    critical: bool = False
    # The Unix time until which the check sends no notifications, if it is muted.
    muted_until: float | None = None
    # The node that has the target's address or name, or else the target's host.
    host: str = ""
    # The `subject` of the check's events.
    subject: str = ""
    state: Literal["up", "down", "unseen"]
    severity: Severity
    # Why the check is down or unseen.
    reason: str = ""
    # For a push check, the length of the job's latest run.
    response_s: float | None = None
    push: PushView | None = None
    # Whether the check sends a password or headers, which nobody can read back.
    logs_in: bool = False
    uptime: float | None = None
    # For how many seconds of the requested period the check had a result.
    observed_s: float = 0.0
    step_s: int = 0
    slots: tuple[UptimeSlot, ...] = ()


class CheckDetailView(ServiceCheckView, frozen=True, kw_only=True):
    """A check with its open incident, and its latest outages, newest first."""

    incident: int | None = None
    outages: tuple[CheckOutage, ...] = ()


class CheckTrialView(View, frozen=True, kw_only=True):
    """The result of running a check once. `failure` is a code such as "untrusted-certificate" or "status"."""

    node: str
    ok: bool
    response_s: float | None = None
    reason: str = ""
    failure: str = ""
    # The HTTP status of the response.
    status: int | None = None
    # The fingerprint of the server's certificate, if the check accepts a self-signed one.
    certificate: str = ""
    # How to get a check that works. If the trial has passed, this warns that the check may not test the service.
    advice: str = ""
    offer: CheckOption = ""
