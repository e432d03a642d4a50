"""Creates test certificates with `openssl` and serves them over TLS."""

from __future__ import annotations

import contextlib
import socket
import ssl
import subprocess
import threading
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from tempfile import TemporaryDirectory

_CA_SETTINGS = """\
[ca]
default_ca = test
[test]
database = {folder}/index
new_certs_dir = {folder}
rand_serial = yes
default_md = sha256
policy = names
[names]
commonName = supplied
"""


def openssl(*arguments: object) -> None:
    result = subprocess.run(["openssl", *map(str, arguments)], capture_output=True, text=True, timeout=60, check=False)
    assert result.returncode == 0, result.stderr


def _sign(request: Path, extensions: Path, days: int, out: Path, key: Path, issuer: Path | None = None) -> None:
    """Write a certificate that expires in `days`, which may be negative. Without `issuer`, it is self-signed.

    Only `openssl ca` can set a date in the past on both Debian 12 and 13.
    """
    now = datetime.now(UTC)
    start, end = (f"{now + timedelta(days=offset):%Y%m%d%H%M%SZ}" for offset in (min(0, days - 1), days))
    with TemporaryDirectory() as folder:
        Path(folder, "index").touch()
        Path(folder, "settings").write_text(_CA_SETTINGS.format(folder=folder))
        openssl(
            *("ca", "-batch", "-notext", "-config", f"{folder}/settings", "-in", request, "-extfile", extensions),
            *("-keyfile", key, *(("-cert", issuer) if issuer else ("-selfsign",))),
            *("-startdate", start, "-enddate", end, "-out", out),
        )


def issue_certificate(root: Path, name: str, days: int, issuer: str = "", *, ca: bool = False) -> str:
    """Write NAME.crt for 127.0.0.1, signed by the CA `issuer` or self-signed, and return its path.

    An existing NAME.key is reused, as in a renewal.
    """
    key, request, extensions, out = (root / f"{name}.{suffix}" for suffix in ("key", "csr", "ext", "crt"))
    if not key.exists():
        openssl("genpkey", "-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256", "-out", key)
    openssl("req", "-new", "-key", key, "-subj", f"/CN={name}", "-out", request)
    authority = "basicConstraints=critical,CA:true\nkeyUsage=keyCertSign\n"
    extensions.write_text(authority if ca else "subjectAltName=IP:127.0.0.1\nextendedKeyUsage=serverAuth,clientAuth\n")
    _sign(request, extensions, days, out, root / f"{issuer or name}.key", root / f"{issuer}.crt" if issuer else None)
    return str(out)


@contextlib.contextmanager
def tls_server(root: Path, days: int, names: str, *, client: bool = False) -> Iterator[int]:
    """Run a TLS server on 127.0.0.1 with a certificate valid for `days`, and yield its port.

    If `client` is set, the server requires a client certificate.
    """
    key, csr, crt, san = root / "k.pem", root / "r.pem", root / "c.pem", root / "san"
    san.write_text(f"subjectAltName={names}\nextendedKeyUsage=serverAuth,clientAuth\n")
    openssl(
        *("req", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=x"),
        "-keyout",
        key,
        "-out",
        csr,
    )
    _sign(csr, san, days, crt, key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(crt, key)
    if client:
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(crt)
    listener = socket.create_server(("127.0.0.1", 0))

    def serve() -> None:
        while True:
            try:
                connection, _ = listener.accept()
            except OSError:
                return
            with contextlib.suppress(OSError), context.wrap_socket(connection, server_side=True) as tls:
                tls.recv(1)

    thread = threading.Thread(target=serve, daemon=True)
    thread.start()
    try:
        yield listener.getsockname()[1]
    finally:
        listener.shutdown(socket.SHUT_RDWR)
        listener.close()
        thread.join(5)
