"""Tests the maintenance code that does no I/O.

That code edits settings files, merges the node lists of two controllers, and applies fleet-wide settings on a node.
"""

from __future__ import annotations

import tomllib

import pytest
from msgspec.structs import replace

from vagus_agent.base.settings import fleet as fleet_settings
from vagus_agent.config import BrokerConfig, MqttConfig, ReportConfig
from vagus_controller.config import JoinConfig
from vagus_controller.joining import registry
from vagus_controller.joining.layouts import NodeLayout
from vagus_controller.joining.registry import JoinLine, Registry, RegistryEntry
from vagus_controller.maintenance.standby import standby_name
from vagus_controller.mqtt.redirects import advertised_broker
from vagus_install.machine import InstallError
from vagus_install.toml_text import set_values
from vagus_protocol.codec import Rejected
from vagus_protocol.messages import BrokerAddress, Redirect, ReportSettings, Roster
from vagus_protocol.signing import open_redirect, seal_redirect
from vagus_protocol.topics import is_name
from vagus_runtime.bug_report import REMOVED, redact

NODES = NodeLayout()
SETTINGS = """\
name = "brain"  # ours

[report]  # all nodes
mounts = [
  "/",  # root
  "/data",
]

# Where nodes join.
[join]
address = "a.example.org"
"""


@pytest.mark.parametrize(
    ("table", "key", "value"),
    [
        ("", "name", "standby"),
        ("", "log_level", "debug"),
        ("report", "mounts", ['/media/Oma\'s "Fotos" \\ ü']),
        ("report", "interval_s", 5.0),
        ("join", "brokers", ["a.example.org", "2001:db8::1"]),
        ("drill", "schedule", "0 4 * * 0"),
    ],
)
@pytest.mark.parametrize("text", [SETTINGS, SETTINGS.rstrip()], ids=["newline", "none"])
def test_settings_edit_changes_one_key_and_keeps_comments(text: str, table: str, key: str, value: object) -> None:
    wanted = tomllib.loads(text)
    (wanted.setdefault(table, {}) if table else wanted)[key] = value
    after = set_values(text, table, {key: value})
    assert tomllib.loads(after) == wanted
    assert "# Where nodes join.\n[join]" in after
    assert set_values(after, table, {key: value}) == after


def test_editing_a_setting_to_none_removes_the_key() -> None:
    assert tomllib.loads(set_values(SETTINGS, "report", {"mounts": None, "processes": None}))["report"] == {}
    assert set_values(SETTINGS, "drill", {"schedule": None}) == SETTINGS


@pytest.mark.parametrize(
    "text",
    [
        'report = { mounts = ["/"], interval_s = 2 }  # mine\n',
        'report.mounts = ["/"]  # mine\nreport.interval_s = 2\n',
        "report.interval_s = 2  # mine\n",
        """["report"]\n'mounts' = ["/"]  # mine\ninterval_s = 2\n""",
    ],
)
def test_editing_works_with_inline_tables_and_dotted_or_quoted_keys(text: str) -> None:
    after = set_values(f"{text}[http]\nport = 1\n", "report", {"mounts": ["/data"]})
    assert tomllib.loads(after) == {"report": {"mounts": ["/data"], "interval_s": 2}, "http": {"port": 1}}
    assert after.count("# mine") == 1


@pytest.mark.parametrize("other", ["{ a = 1 }", "07:30:00"])
def test_edit_that_would_change_another_setting_is_refused(other: str) -> None:
    with pytest.raises(InstallError, match=r"write its table as \[report\]"):
        set_values(f'report = {{ mounts = ["/"], other = {other} }}\n', "report", {"mounts": ["/data"]})


@pytest.mark.parametrize("address", ["b.example.org.", "192.0.2.7", "2001:db8::1", "a--b." + "c" * 50 + ".org"])
def test_any_address_of_a_standby_controller_is_turned_into_a_valid_name(address: str) -> None:
    assert is_name(standby_name(address))


# --- Replicating the node list between controllers -------------------------------------------------------------------


def with_invitation(before: Registry, name: str, now: float) -> Registry:
    entry = RegistryEntry(
        name=name, line=JoinLine(secret=registry.digest(name), ends_at=now + registry.LINE_LIFETIME_S)
    )
    return NODES.stamped(before, registry.invite(before, entry, (), again=False), now)


def test_merging_node_lists_keeps_changes_from_both_controllers() -> None:
    shared = with_invitation(with_invitation(Registry(), "tokyo", 100), "berlin", 100)
    first = with_invitation(shared, "lima", 300)
    # The second controller's clock is behind.
    second = with_invitation(NODES.stamped(shared, registry.remove(shared, "tokyo"), 50), "oslo", 50)
    for combined in (NODES.merge(first, second), NODES.merge(second, first)):
        assert [entry.name for entry in combined.nodes] == ["berlin", "lima", "oslo"]
        assert combined.removed == ("tokyo",)
        for old in (shared, first, second, combined):
            assert NODES.merge(combined, old) == combined
    again = NODES.merge(second, with_invitation(NODES.merge(first, second), "tokyo", 400))
    assert (again.find("tokyo") is not None, again.removed) == (True, ())


def test_joined_node_is_kept_even_if_its_invitation_expired_on_the_other_controller() -> None:
    invited = with_invitation(Registry(), "tokyo", 100)
    joined = NODES.stamped(invited, replace(invited, nodes=(replace(invited.nodes[0], joined_at=101.0),)), 101)
    expired = registry.expire(invited, 1e6)
    assert NODES.merge(expired, joined).nodes == NODES.merge(joined, expired).nodes == joined.nodes


# --- Fleet-wide settings on a node -----------------------------------------------------------------------------------


def test_value_in_a_nodes_own_file_overrides_the_fleet_setting_even_if_it_equals_the_default() -> None:
    fleet = ReportSettings(interval_s=5.0, mounts=("/data",), processes=())
    assert fleet_settings.merge_report(ReportConfig(), {"mounts"}, fleet) == ReportConfig(interval_s=5.0, processes=())
    assert fleet_settings.merge_report(ReportConfig(), (), ReportSettings(mounts=("/data",))) == ReportConfig(
        mounts=("/data",)
    )
    assert fleet_settings.merge_report(ReportConfig(interval_s=9.0), {"interval_s"}, None) == ReportConfig(
        interval_s=9.0
    )


@pytest.mark.parametrize(
    ("configured", "fleet", "former", "expected"),
    [
        ("backup a", "", "", "backup a"),
        ("backup a", "a b", "", "backup a b"),
        ("backup a b", "new b", "a", "backup new b"),
        ("a", "", "a", "a"),
    ],
)
def test_all_nodes_try_the_fleets_brokers_in_one_order(configured: str, fleet: str, former: str, expected: str) -> None:
    mqtt = MqttConfig(
        brokers=tuple(BrokerConfig(host=host, port=8883, tls=True) for host in configured.split()), ca_file="/ca.pem"
    )
    brokers = tuple(BrokerAddress(host=host, port=8883) for host in fleet.split())
    roster = Roster(v=1, fleet="home", node="tokyo", epoch=1, generation=1, members=())
    roster = replace(roster, brokers=brokers, former_brokers=tuple(former.split()))
    result = fleet_settings.merge_brokers(mqtt, roster)
    assert [broker.host for broker in result] == expected.split()
    assert all(broker.tls for broker in result)
    # A node without the fleet's own CA certificate must ignore the brokers that the controller lists. It would check
    # them against the system's public CAs, and anyone can get a certificate from those.
    assert fleet_settings.merge_brokers(replace(mqtt, ca_file=""), roster) == mqtt.brokers


def test_redirect_to_another_broker_is_valid_only_for_the_node_it_was_signed_for() -> None:
    redirect = Redirect(v=1, fleet="home", node="tokyo", broker=BrokerAddress(host="new.example.org", port=8883))
    datagram = seal_redirect(redirect, b"k" * 32)
    assert open_redirect(datagram, b"k" * 32, "home", "tokyo") == redirect
    assert isinstance(open_redirect(datagram, b"x" * 32, "home", "tokyo"), Rejected)
    assert isinstance(open_redirect(datagram, b"k" * 32, "home", "berlin"), Rejected)
    assert isinstance(open_redirect(datagram.replace(b"new", b"bad"), b"k" * 32, "home", "tokyo"), Rejected)


@pytest.mark.parametrize(
    "secret",
    ["ab" * 32, "tskey-auth-k123", "-----BEGIN EC PRIVATE KEY-----\nMHc\n-----END EC PRIVATE KEY-----", "hunter2"],
)
def test_bug_report_hides_secrets_and_keeps_other_text(secret: str) -> None:
    assert redact(f"tokyo 10.88.0.2 {secret} up", ["hunter2", "", "up"]) == f"tokyo 10.88.0.2 {REMOVED} up"


@pytest.mark.parametrize(("session", "host"), [("dallas:8883", "dallas"), ("127.0.0.1:8883", "paris")])
def test_standby_controller_redirects_nodes_to_the_broker_it_is_connected_to(session: str, host: str) -> None:
    join = JoinConfig(address="paris", brokers=("dallas", "paris"), service_networks=(), backup_networks=())
    assert advertised_broker(join, session) == BrokerAddress(host=host, port=8883)
