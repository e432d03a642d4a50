"""Tests loading certificates and keys that were saved in unusual encodings or formats."""

from __future__ import annotations

from pathlib import Path

import pytest

from contract.tls_server import openssl
from vagus_runtime import tls
from vagus_runtime.text import UnusableFile


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create two CAs: a.crt with a.key, and b.crt with b.key."""
    folder = tmp_path_factory.mktemp("tls")
    for name in "ab":
        openssl(
            *("req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2"),
            *("-subj", f"/CN={name}", "-keyout", str(folder / f"{name}.key"), "-out", str(folder / f"{name}.crt")),
        )
    return folder


ENCODINGS = {
    "as it is": lambda data: data,
    "with a mark": lambda data: b"\xef\xbb\xbf" + data,
    "UTF-16": lambda data: data.decode().encode("utf-16"),
    "lone CR": lambda data: data.replace(b"\n", b"\r"),
    "CRLF": lambda data: data.replace(b"\n", b"\r\n"),
    "indented": lambda data: b"".join(b"    " + line for line in data.splitlines(True)),
    "with an old comment": lambda data: b"# Z\xfcrich\n" + data,
}


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_all_cas_in_a_bundle_are_loaded_in_any_encoding(encoding: str, files: Path, tmp_path: Path) -> None:
    bundle, own, key = tmp_path / "bundle", tmp_path / "own", tmp_path / "key"
    bundle.write_bytes(ENCODINGS[encoding]((files / "a.crt").read_bytes() + (files / "b.crt").read_bytes()))
    own.write_bytes(ENCODINGS[encoding]((files / "a.crt").read_bytes()))
    key.write_bytes(ENCODINGS[encoding]((files / "a.key").read_bytes()))
    context = tls.context(str(bundle), str(own), str(key))
    names = {value for cert in context.get_ca_certs() for ((_, value),) in cert["subject"]}
    assert names == {"a", "b"}


def test_error_about_an_unusable_tls_file_names_the_file_and_the_cause(files: Path, tmp_path: Path) -> None:
    a, b, key = (str(files / name) for name in ("a.crt", "b.crt", "a.key"))
    binary, locked, broken = (str(tmp_path / name) for name in ("binary", "locked", "broken"))
    openssl("x509", "-in", a, "-outform", "der", "-out", binary)
    openssl("pkey", "-in", key, "-aes128", "-passout", "pass:secret", "-out", locked)
    Path(broken).write_text("-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n")
    for arguments, expected in {
        (binary,): f"{binary} is not a PEM file",
        (broken,): f"{broken} contains no readable certificate",
        (a, b, key): f"{b} and {key} do not match",
        (a, a, locked): f"{locked} is protected by a passphrase",
        (a, a, str(tmp_path)): f"{tmp_path} is a directory, not a file",
    }.items():
        with pytest.raises(UnusableFile) as error:
            tls.context(*arguments)
        assert str(error.value).startswith(expected)


def test_pem_file_is_cleaned_on_a_python_without_memfd(tmp_path, monkeypatch):
    monkeypatch.delattr("os.memfd_create", raising=False)
    (tmp_path / "ca").write_text("\ufeff-----BEGIN CERTIFICATE-----\n")
    with tls.pem(str(tmp_path / "ca")) as clean:
        assert Path(clean).read_text().startswith("-----BEGIN")
