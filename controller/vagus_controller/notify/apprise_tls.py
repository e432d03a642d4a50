"""Makes Apprise accept the same CAs as vagus' own TLS clients."""

from __future__ import annotations

import ssl
from functools import cache

from vagus_runtime import tls


@cache
def allow_plain_cas() -> None:
    """Apply `tls.allow_plain_cas` to every TLS context that Apprise creates from now on.

    Apprise has no option for a context, so this changes the defaults of the whole process: Python's for email, and
    urllib3's for HTTPS.
    """
    from urllib3.util import ssl_

    create = ssl.create_default_context
    ssl.create_default_context = lambda *args, **kwargs: tls.allow_plain_cas(create(*args, **kwargs))
    vars(ssl_)["VERIFY_X509_STRICT"] = 0
