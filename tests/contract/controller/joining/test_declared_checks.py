"""Tests `[[checks]]` in controller.toml, on a simulated fleet."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from browser.reference_fleet import ONE_HOME, SimulatedFleet
from vagus_controller.checks.declared import DeclaredChecks
from vagus_controller.checks.layout import CheckDocument
from vagus_controller.checks.store import CheckStore
from vagus_controller.config import Config, HealthRule, Window
from vagus_controller.models.records import Refused
from vagus_controller.models.service_checks import StoredCheck
from vagus_controller.settings import reload
from vagus_controller.settings.check_definition import with_changes
from vagus_controller.settings.loader import ConfigError, load
from vagus_controller.settings.targets import unmatched_warnings

NAS = '[[checks]]\nname = "NAS"\ntarget = "https://nas.example/"\n'
ROUTER = '[[checks]]\nname = "Router"\ntarget = "router.example:22"\nnode = "pi-2"\n'


def load_text(folder: Path, text: str, name: str = "brain") -> Config:
    file = folder / "controller.toml"
    base = f'fleet = "lab"\nname = "{name}"\nfleet_key_file = "/k"\n'
    file.write_text(base + 'mqtt.brokers = [{ host = "localhost", tls = false }]\n' + text)
    return load(file)


class Home:
    def __init__(self, folder: Path) -> None:
        self.folder, self.fleet = folder, SimulatedFleet(ONE_HOME)
        self.engine = self.fleet.controller.engine
        self.restart("")

    def restart(self, text: str, name: str = "") -> None:
        """Reopen the stored checks, as the controller `name` would."""
        parts = self.parts = self.fleet.open_checks(self.folder)
        self.declared = DeclaredChecks(
            self.engine,
            parts.store,
            parts.settings,
            parts.editor,
            parts.uptime,
            lambda: self.fleet.controller.process.now,
        )
        parts.settings.reload(load_text(self.folder, text, name or self.engine.config.name))
        self.run(1)

    def reload(self, text: str) -> None:
        plan = reload.plan(self.parts.settings.file_config, load_text(self.folder, text, self.engine.config.name))
        assert not plan.needs_restart
        self.parts.settings.reload(plan.config)
        self.run(20)

    def run(self, seconds: float) -> None:
        asyncio.run(self.declared.apply())
        asyncio.run(self.parts.store.flush())
        asyncio.run(self.parts.store.secret.flush())
        for _ in range(0, int(seconds), 5):
            self.fleet.run(5)
            self.parts.listing.tick()

    def change(self, name: str, **fields: object) -> None:
        asyncio.run(self.parts.editor.change(name, name, fields, who="ann"))

    def states(self) -> dict[str, tuple[str, str]]:
        return {view.name: (view.node, view.state) for view in self.parts.listing.current()}


@pytest.fixture
def home(tmp_path: Path) -> Home:
    return Home(tmp_path)


def test_reload_adds_changes_and_removes_checks(home: Home) -> None:
    asyncio.run(home.parts.editor.add("Own", StoredCheck(target="own.example:80", node="pi-3"), who="ann"))
    home.reload(NAS + ROUTER)
    assert home.states() == {"NAS": ("pi-1", "up"), "Own": ("pi-3", "up"), "Router": ("pi-2", "up")}
    home.reload(ROUTER.replace("pi-2", "pi-1"))
    assert home.states() == {"Own": ("pi-3", "up"), "Router": ("pi-1", "up")}
    home.reload("")
    assert list(home.states()) == ["Own"]


def test_exported_check_keeps_everything_in_the_file_and_after_a_restart(home: Home) -> None:
    editor = home.parts.editor
    full = StoredCheck(
        target="text+https://nas.example/?key=1#Gr%C3%BC%C3%9F%20%22dich%22",
        node="pi-3",
        accept_self_signed=True,
        certificate="a" * 64,
        status=401,
        timeout_s=20.0,
        public=True,
        critical=True,
        muted_until=2e9,
    )
    asyncio.run(editor.add("old", full, who="ann"))
    asyncio.run(editor.change("old", "Mum's NAS", {}, who="ann"))
    asyncio.run(editor.add("Local", StoredCheck(target="localhost:22", node="pi-2"), who="ann"))
    home.run(60)
    before, [_, seen] = editor.checks, home.parts.listing.with_history("24h", shows_targets=True)
    text = home.parts.settings.toml(editor.exported())
    home.reload(text)
    assert home.parts.settings.toml(editor.exported()) == ""
    assert home.parts.listing.with_history("24h", shows_targets=True)[1].observed_s > seen.observed_s > 0
    home.restart(text)
    assert home.parts.store.ids == {"Mum's NAS": "old", "Local": "Local"}
    for name, check in home.parts.store.checks.items():
        changed = {key for key in check.__struct_fields__ if getattr(check, key) != getattr(before[name], key)}
        assert changed - {"changed_ms"} == {"declared_by"} | ({"pinned"} if name == "Local" else set())


def test_rename_in_the_file_keeps_the_id_and_the_ignore_rule(home: Home) -> None:
    home.reload(NAS)
    asyncio.run(home.parts.settings.set_health_rule(HealthRule(name="failing-check:check:NAS"), who="ann"))
    home.reload(NAS.replace("NAS", "Storage"))
    assert home.parts.store.ids == {"Storage": "NAS"}
    assert [rule.name for rule in home.parts.settings.config.health] == ["failing-check:check:Storage"]
    home.reload(ROUTER)
    home.reload(NAS)
    assert home.parts.store.ids["NAS"] != "NAS"
    assert home.parts.settings.config.health == ()


def test_window_follows_a_rename_in_the_file_and_ends_with_its_check(home: Home) -> None:
    home.reload(NAS)
    settings, window = (
        home.parts.settings,
        Window(at="* 03:00-04:00", reason="backup", scope="check", target="check:NAS"),
    )
    asyncio.run(settings.add_window(window, who="ann"))
    home.reload(NAS.replace("NAS", "Storage"))
    assert [(each.id, each.target) for each in settings.windows()] == [(1, "Storage")]
    home.reload(NAS.replace("NAS", "Storage") + settings.toml())
    assert [(each.id, each.target) for each in settings.windows()] == [(None, "Storage")]
    home.reload(ROUTER)
    assert settings.windows() == ()


def test_only_the_mute_and_the_certificate_can_be_changed_outside_the_file(home: Home) -> None:
    home.reload(NAS + "accept_self_signed = true\n")
    for fields in ({"critical": True}, {"target": "https://other.example/"}, {"node": "pi-3", "pinned": True}):
        with pytest.raises(Refused, match=r"is set in controller\.toml on .*: change it there"):
            home.change("NAS", **fields)
    with pytest.raises(Refused, match="remove it there"):
        asyncio.run(home.parts.editor.remove("NAS", who="ann"))
    home.change("NAS", muted_until=2e9, accept_self_signed=True, certificate="b" * 64)
    home.reload(NAS + "accept_self_signed = true\ncritical = true\n")
    check = home.parts.store.get("NAS")
    assert (check.muted_until, check.certificate, check.critical) == (2e9, "b" * 64, True)


def test_standby_without_the_tables_keeps_the_checks(home: Home) -> None:
    home.reload(NAS)
    home.restart(ROUTER, name="standby")
    assert list(home.states()) == ["NAS", "Router"]


def test_new_check_waits_for_a_silent_node_only_for_a_while(home: Home) -> None:
    home.fleet.power_off("pi-1")
    home.run(60)
    home.restart(NAS)
    assert home.states() == {}
    home.run(65)
    home.run(20)
    assert home.states() == {"NAS": ("pi-2", "up")}


def test_checks_of_a_replaced_node_stay_with_its_successor(home: Home) -> None:
    home.reload(ROUTER)
    asyncio.run(home.parts.editor.move_all("pi-2", "pi-3"))
    home.run(5)
    home.engine.remove("pi-2")
    home.restart(ROUTER)
    home.run(20)
    assert home.states() == {"Router": ("pi-3", "up")}


def test_unknown_node_is_reported(home: Home) -> None:
    home.reload(ROUTER.replace("pi-2", "pi-9"))
    [view] = home.parts.listing.current()
    assert view.reason == "pi-9 is not in the fleet. Choose another node"
    assert unmatched_warnings(home.parts.settings.config, {"pi-1": ""}) == [
        'check Router: node "pi-9" matches no node; check the spelling'
    ]


@pytest.mark.parametrize(
    ("text", "error"),
    [
        (NAS + NAS.replace("NAS", "nas"), 'checks: "nas" is listed twice'),
        (NAS.replace("NAS", "a/b"), ".name: the name must have 1 to 63 characters"),
        (NAS + 'headers = ["secret"]\n', '"NAS".headers: a header must be one line'),
        ('[[checks]]\nname = "Job"\nschedule = "@daily"\n', '"Job".timezone: a cron schedule needs'),
        (NAS.replace("nas.example", "localhost"), '"NAS".node: is required, because a loopback target'),
        (NAS + "timeout_s = 99\n", '"NAS".timeout_s: the timeout must be between 1 and 30 seconds'),
        (ROUTER + 'text = "SSH"\n', '"Router".text: only an http(s) URL can have an expected text'),
        ('nodes = ["pi-1"]\n' + ROUTER, '"Router".node: "pi-2" is not in nodes'),
        ("".join(ROUTER.replace("Router", f"r{number}") for number in range(33)), '"pi-2" can run at most 32'),
    ],
    ids=range(9),
)
def test_error_names_the_check_and_the_key(tmp_path: Path, text: str, error: str) -> None:
    with pytest.raises(ConfigError) as raised:
        load_text(tmp_path, text)
    [message] = raised.value.errors
    assert error in message
    assert "secret" not in message


def test_push_check_in_the_file_keeps_its_token_through_changes_and_a_rename(home: Home) -> None:
    job = '[[checks]]\nname = "Backup"\nschedule = "0 3 * * *"\ntimezone = "Europe/Berlin"\n'
    home.reload(job)
    tokens = home.parts.store.tokens
    home.reload(job + "grace_s = 60\n")
    home.reload(job.replace("Backup", "Restic") + "grace_s = 60\n")
    assert (len(tokens), home.parts.store.tokens, home.states()) == (1, tokens, {"Restic": ("", "unseen")})
    home.reload(ROUTER)
    assert home.parts.store.tokens == {}


def test_login_in_the_file_is_stored_apart_and_stays_only_on_request(home: Home) -> None:
    nas = '[[checks]]\nname = "NAS"\nnode = "pi-2"\ntarget = "https://{}nas.example/"\n'
    home.reload(nas.format(""))
    home.reload(nas.format("ann:p%40ss@"))
    store = home.parts.store
    login = store.get("NAS").login
    assert (login.headers, store.ids) == (("Authorization: Basic YW5uOnBAc3M=",), {"NAS": "NAS"})
    assert not store.entries["NAS"].target, "release 0.10 would run the check without its login"
    for text in (nas.format("ann:p%40ss@") + "public = true\n", nas.format("") + "keep_login = true\n"):
        home.reload(text)
        assert store.get("NAS").login == login
    home.reload(nas.format("other.") + "keep_login = true\n")
    assert (store.get("NAS").login, store.secret.checks, store.ids) == (None, {}, {"NAS": "NAS"})


def test_push_check_survives_a_namesake_that_was_added_after_a_rollback(home: Home) -> None:
    job = with_changes(StoredCheck(), {"interval_s": 60})
    asyncio.run(home.parts.editor.add("Backup", job, who="ann"))
    CheckStore.FILE.save(home.folder, CheckDocument(checks={"Backup": StoredCheck(target="nas:22", node="pi-2")}))
    home.restart("")
    store = home.parts.store
    assert (store.get("Backup").target, store.tokens) == ("nas:22", {job.token: store.ids["Backup (2)"]})
