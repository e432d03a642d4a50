"""Tests the fleet's secrets: they are generated once and never change by accident.

Keys and password hashes must also be the same as those that the controller and the broker would compute.
"""

from __future__ import annotations

import base64
import datetime
import itertools
import os
import ssl
import stat
from pathlib import Path
from typing import Any

import pytest
import yaml
from cryptography import x509
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    PrivateFormat,
    load_pem_private_key,
)

from support.sources import REPOSITORY
from vagus_controller import __main__ as controller
from vagus_install import authority, mosquitto
from vagus_inventory import certificates, secret_file, secrets

USERS = ["controller", "tokyo", "austin"]
HOSTS = ["203.0.113.7", "broker.example.org", "fd88::4"]


def generate_secrets(stored: dict[str, Any] | None = None, **changes: Any) -> tuple[secrets.Secrets, list[str]]:
    wanted: dict[str, Any] = {"users": USERS, "tunnels": ["tokyo", "austin"], "hosts": HOSTS, "random": os.urandom}
    return secrets.generate_missing(stored or {}, **(wanted | changes))


def test_existing_secrets_are_never_regenerated() -> None:
    first, created = generate_secrets()
    assert created
    assert generate_secrets(first) == (first, [])


def test_new_node_adds_only_its_own_password_and_key() -> None:
    first, _ = generate_secrets()
    second, created = generate_secrets(first, users=[*USERS, "berlin"], tunnels=["tokyo", "austin", "berlin"])
    assert created == ["password of berlin", "WireGuard key of berlin"]
    assert {key: second[key] for key in ("fleet_key", "ca", "broker")} == {
        key: first[key] for key in ("fleet_key", "ca", "broker")
    }
    assert len(set(second["passwords"].values())) == 4


def test_certificate_is_reissued_by_the_same_ca_when_the_broker_gets_a_new_address() -> None:
    first, _ = generate_secrets()
    second, created = generate_secrets(first, hosts=[*HOSTS, "198.51.100.1"])
    assert second["ca"] == first["ca"]
    assert second["broker"] != first["broker"]
    assert created == ["certificate of the broker for 198.51.100.1, 203.0.113.7, broker.example.org, fd88::4"]


def test_no_ca_is_generated_when_user_supplies_the_certificate() -> None:
    assert not {"ca", "broker"} & set(generate_secrets(hosts=None)[0])


def test_playbook_derives_the_same_node_keys_as_the_controller(tmp_path: Path) -> None:
    generated, _ = generate_secrets()
    (tmp_path / "fleet.key").write_text(generated["fleet_key"] + "\n")
    (tmp_path / "fleet.key").chmod(0o600)
    argv = ["node-keys", "tokyo", "--key-file", str(tmp_path / "fleet.key"), "--out", str(tmp_path)]
    assert controller.main(argv) == 0
    printed = (tmp_path / "tokyo.toml").read_text()
    assert all(f'{name} = "{key}"' in printed for name, key in secrets.node_keys(generated, "tokyo").items())


def test_wireguard_public_key_matches_rfc_7748_test_vector() -> None:
    # This test vector is Alice's key pair from RFC 7748, section 6.1.
    private = bytes.fromhex("77076d0a7318a57d3c16c17251b26645df4c2f87ebc0992ab177fba51db92c2a")
    public = bytes.fromhex("8520f0098930a754748b7ddcb43ef75a0dbf3a0d26381af4eba4a98eaa9b4e6a")
    assert secrets.public_key(base64.b64encode(private).decode()) == base64.b64encode(public).decode()


def test_broker_password_hash_is_deterministic_and_salted_per_user() -> None:
    line = mosquitto.password_line("tokyo", "secret")
    assert line == mosquitto.password_line("tokyo", "secret")
    assert line.startswith("tokyo:$7$101$")
    assert "secret" not in line
    assert mosquitto.password_line("austin", "secret").split("$")[3] != line.split("$")[3]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("invalid", "expected"),
    [
        ({"fleet_key": "abc"}, "fleet_key: a key must be 64 hex digits; this one contains"),
        ({"passwords": ["x"]}, "passwords: must be a table of user: password"),
        ({"passwords": {"tokyo": ""}}, "passwords.tokyo: is empty"),
        ({"wireguard": {"tokyo": "short"}}, "wireguard.tokyo: is not a WireGuard key"),
        ({"wireguard": ["x"]}, "wireguard: must be a table of node: key"),
        ({"broker": {"key": "x"}}, "broker: must contain key and certificate"),
        ({"fleetkey": "x"}, "fleetkey: unknown secret; valid keys are fleet_key"),
        ({"next": {"fleet_key": "zz"}}, "next.fleet_key: a key must be 64 hex digits"),
        ({"next": ["x"]}, "next: must be a table"),
    ],
)
def test_malformed_secret_is_reported_by_its_key(invalid: dict[str, Any], expected: str) -> None:
    problems = secrets.validate(generate_secrets()[0] | invalid)
    assert len(problems) == 1
    assert problems[0].startswith(expected)


# --- Certificates ----------------------------------------------------------------------------------------------------


def test_broker_certificate_is_signed_by_ca_and_lists_all_hosts() -> None:
    generated, _ = generate_secrets()
    assert authority.certificate_hosts(generated["broker"]["certificate"]) == certificates.sorted_hosts(HOSTS)
    context = ssl.create_default_context(cadata=generated["ca"]["certificate"])
    context.check_hostname = True
    ca = x509.load_pem_x509_certificate(generated["ca"]["certificate"].encode())
    x509.load_pem_x509_certificate(generated["broker"]["certificate"].encode()).verify_directly_issued_by(ca)


def test_certificates_are_valid_even_if_the_clock_is_years_behind() -> None:
    """A Pi has no battery-backed clock, so it boots with the date of its OS image."""
    generated, _ = generate_secrets()
    for name in ("ca", "broker"):
        certificate = x509.load_pem_x509_certificate(generated[name]["certificate"].encode())
        assert certificate.not_valid_before_utc < datetime.datetime(2015, 1, 1, tzinfo=datetime.UTC)


def test_invalid_certificate_covers_no_hosts() -> None:
    assert authority.certificate_hosts("rubbish") == []


NOW = datetime.datetime(2027, 1, 1, tzinfo=datetime.UTC)


def certificate_errors(given: dict[str, str], hosts: list[str] = HOSTS, **changes: str) -> list[str]:
    """Return the errors for a certificate, key and CA. Any of the three that is not passed in is valid."""
    generated, _ = generate_secrets()
    texts = {**generated["broker"], "ca": generated["ca"]["certificate"]} | given | changes
    return certificates.validate(**texts, hosts=hosts, now=NOW)


def encrypted(key: str) -> str:
    loaded = load_pem_private_key(key.encode(), None)
    return loaded.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(b"secret")).decode()


def test_valid_user_certificate_produces_no_errors() -> None:
    assert certificate_errors({}) == []
    assert certificate_errors({}, ["BROKER.example.org"]) == []


def test_certificate_chain_including_the_ca_is_accepted() -> None:
    generated, _ = generate_secrets()
    chain = generated["broker"]["certificate"] + generated["ca"]["certificate"]
    assert (
        certificate_errors(
            {"certificate": chain, "key": generated["broker"]["key"], "ca": generated["ca"]["certificate"]}
        )
        == []
    )


@pytest.mark.slow
def test_wildcard_certificate_matches_exactly_one_dns_label() -> None:
    ca = authority.create_ca()
    given = {**authority.issue_server_certificate(ca, ["*.example.org"]), "ca": ca["certificate"]}
    assert certificate_errors(given, ["a.example.org"]) == []
    for other in ("example.org", "a.b.example.org", "203.0.113.7"):
        assert certificate_errors(given, [other])[0].startswith(
            f"vagus_broker_certificate_file: does not cover {other}, where agents"
        )


@pytest.mark.slow
def test_error_about_a_users_certificate_names_the_inventory_variable() -> None:
    other, _ = generate_secrets()
    assert certificate_errors({}, certificate="x") == ["vagus_broker_certificate_file: contains no PEM certificate"]
    assert certificate_errors({}, key="x", ca="x") == [
        "vagus_broker_ca_file: contains no PEM certificate",
        "vagus_broker_key_file: contains no PEM key",
    ]
    assert certificate_errors({}, key=encrypted(other["broker"]["key"]))[0].startswith(
        "vagus_broker_key_file: is encrypted"
    )
    assert certificate_errors({}, key=other["broker"]["key"]) == [
        "vagus_broker_key_file: does not match vagus_broker_certificate_file"
    ]
    assert certificate_errors({}, ca=other["ca"]["certificate"])[0].startswith("vagus_broker_ca_file: did not sign")
    assert certificate_errors({}, [*HOSTS, "10.88.0.4"]) == [
        "vagus_broker_certificate_file: does not cover 10.88.0.4, where agents or controllers reach the broker; "
        "it covers 203.0.113.7, broker.example.org, fd88::4"
    ]


def test_expired_user_certificate_is_reported() -> None:
    generated, _ = generate_secrets()
    texts = {**generated["broker"], "ca": generated["ca"]["certificate"]}
    late = datetime.datetime(2100, 1, 1, tzinfo=datetime.UTC)
    assert certificates.validate(**texts, hosts=HOSTS, now=late) == [
        "vagus_broker_certificate_file: expired on 2099-12-31"
    ]


# --- Key rotation ----------------------------------------------------------------------------------------------------


def test_new_keys_are_not_used_until_the_rotation_activates_them() -> None:
    first, _ = generate_secrets()
    staged, created = secrets.stage_next(first, USERS, os.urandom)
    assert created == ["next fleet key", *(f"next password of {user}" for user in USERS)]
    assert {key: staged[key] for key in first} == first
    partly_promoted = secrets.promote_next(staged, ["passwords"])
    assert partly_promoted["passwords"] == staged["next"]["passwords"]
    assert partly_promoted["fleet_key"] == first["fleet_key"]
    promoted = secrets.promote_next(partly_promoted, ["fleet_key"])
    assert promoted["fleet_key"] == staged["next"]["fleet_key"]
    assert "next" not in promoted
    assert secrets.validate(staged) == secrets.validate(promoted) == []


def test_interrupted_key_rotation_continues_with_the_same_new_keys() -> None:
    staged, _ = secrets.stage_next(generate_secrets()[0], USERS, os.urandom)
    assert secrets.stage_next(staged, USERS, os.urandom) == (staged, [])


def test_key_rotation_reloads_services_even_if_files_are_unchanged() -> None:
    """After an interrupted rotation, a daemon may still use the old keys although its files are already up to date."""
    plays = yaml.safe_load((REPOSITORY / "ansible/rotate-keys.yml").read_text())
    tasks = {task["name"]: task for play in plays for task in play.get("tasks", [])}
    for name in ("The broker loads the new passwords", "Switch to the new fleet key"):
        assert "when" not in tasks[name]
        assert "changed" not in str(tasks[name].get("vars"))


def test_activating_new_passwords_twice_changes_nothing() -> None:
    staged, _ = secrets.stage_next(generate_secrets()[0], USERS, os.urandom)
    partly_promoted = secrets.promote_next(staged, ["passwords"])
    assert secrets.promote_next(partly_promoted, ["passwords"]) == partly_promoted


# --- The secrets file ------------------------------------------------------------------------------------------------


def test_secrets_file_is_private_and_can_be_read_back(tmp_path: Path) -> None:
    file, (generated, _) = tmp_path / "vagus-secrets.yml", generate_secrets()
    secret_file.write(file, generated, None)
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert secret_file.parse(file, secret_file.read_text(file)) == generated
    assert [path.name for path in tmp_path.iterdir()] == [file.name]


def test_vault_encrypted_secrets_file_stays_encrypted(tmp_path: Path) -> None:
    class FakeVault:
        def encrypt(self, plaintext: str) -> bytes:
            return b"$ANSIBLE_VAULT;" + plaintext.encode()[::-1]

    file = tmp_path / "vagus-secrets.yml"
    secret_file.write(file, {"fleet_key": "abc"}, FakeVault())
    assert file.read_bytes().startswith(b"$ANSIBLE_VAULT;")
    assert b"fleet_key" not in file.read_bytes()


def test_secrets_file_readable_by_others_is_refused(tmp_path: Path) -> None:
    file = tmp_path / "vagus-secrets.yml"
    file.write_text("fleet_key: x\n")
    file.chmod(0o644)
    with pytest.raises(secret_file.SecretsFileError, match=r"mode 0644 is too open for secrets: chmod 600"):
        secret_file.read_text(file)


@pytest.mark.parametrize(
    ("content", "expected"),
    [("a: [", "is not valid YAML"), ("- a", "must be a table"), ("fleet_key: !vault |\n  x", "is not valid YAML")],
)
def test_unparsable_secrets_file_is_reported(content: str, expected: str, tmp_path: Path) -> None:
    with pytest.raises(secret_file.SecretsFileError, match=expected):
        secret_file.parse(tmp_path / "x", content)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["fleet_key", "passwords", "wireguard", "ca", "broker", "operator_password"])
def test_secret_set_to_null_is_regenerated(name: str, tmp_path: Path) -> None:
    first, _ = generate_secrets()
    file = tmp_path / "vagus-secrets.yml"
    secret_file.write(file, first | {name: None, "next": None}, None)
    stored = secret_file.parse(file, secret_file.read_text(file))
    assert secrets.validate(stored) == []
    second, created = generate_secrets(stored)
    assert created
    assert second[name] != first[name]
    assert "next" not in second


def test_missing_secrets_file_reads_as_empty(tmp_path: Path) -> None:
    assert secret_file.parse(tmp_path, secret_file.read_text(tmp_path / "none")) == {}


def test_generated_passwords_are_unique_and_24_characters_long() -> None:
    passwords = list(generate_secrets()[0]["passwords"].values())
    assert all(a != b for a, b in itertools.combinations(passwords, 2))
    assert all(len(password) == 24 for password in passwords)
    assert yaml.safe_load(yaml.safe_dump(passwords)) == passwords
