"""Tests that errors about certificate dates point out that the local clock may be wrong."""

from __future__ import annotations

import socket
import ssl
from pathlib import Path

import pytest

from contract.tls_server import tls_server
from vagus_controller.ctl.client import ApiClient, CtlError
from vagus_runtime import tls


def handshake_error(port: int, ca: Path) -> ssl.SSLError:
    with (
        pytest.raises(ssl.SSLError) as caught,
        socket.create_connection(("127.0.0.1", port), 5) as plain,
        tls.context(str(ca)).wrap_socket(plain, server_hostname="127.0.0.1"),
    ):
        pass
    return caught.value


def test_expired_certificate_error_shows_the_local_time(tmp_path: Path) -> None:
    with tls_server(tmp_path, -1, "IP:127.0.0.1") as port:
        error = handshake_error(port, tmp_path / "c.pem")
    assert tls.clock_hint(error).startswith("the certificate has expired according to this machine's clock (20")


def test_error_about_a_certificate_that_is_not_yet_valid_blames_the_local_clock() -> None:
    error = ssl.SSLCertVerificationError(1, "certificate verify failed")
    error.verify_code = 9
    assert tls.clock_hint(error).startswith("this machine's clock is behind: it shows ")


def test_untrusted_certificate_is_not_blamed_on_the_clock(tmp_path: Path) -> None:
    (tmp_path / "other").mkdir()
    with tls_server(tmp_path, 2, "IP:127.0.0.1") as port, tls_server(tmp_path / "other", 2, "IP:127.0.0.1"):
        error = handshake_error(port, tmp_path / "other" / "c.pem")
    assert tls.clock_hint(error) == ""
    assert tls.reason(error)


def test_vagusctl_mentions_the_clock_for_an_expired_certificate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with tls_server(tmp_path, -1, "IP:127.0.0.1") as port:
        system_cas = ssl.get_default_verify_paths()._replace(openssl_cafile=str(tmp_path / "c.pem"))
        monkeypatch.setattr(ssl, "get_default_verify_paths", lambda: system_cas)
        with pytest.raises(CtlError, match=r"has expired according to this machine's clock \(20"):
            ApiClient(f"https://127.0.0.1:{port}", "a-token").request("GET", "/fleet")
