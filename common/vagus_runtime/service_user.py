"""Checks file access with the permissions of the service's user.

Root can read every file, so a check that runs as root would miss permission problems.
"""

from __future__ import annotations

import grp
import os
import pwd
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def acting_as(name: str) -> Iterator[None]:
    """Temporarily switch to the permissions of user `name`. Do nothing if not root, or if the user does not exist."""
    try:
        user = pwd.getpwnam(name) if name and os.geteuid() == 0 else None
    except KeyError:
        user = None
    if user is None:
        yield
        return
    groups, group = os.getgroups(), os.getegid()
    os.setgroups(os.getgrouplist(name, user.pw_gid))
    os.setegid(user.pw_gid)
    os.seteuid(user.pw_uid)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(group)
        os.setgroups(groups)


def permission_hint(path: str) -> str:
    """Return a message that names the user who cannot read `path` and the command that grants access."""
    try:
        user = pwd.getpwuid(os.geteuid())
        group = grp.getgrgid(user.pw_gid).gr_name
    except KeyError:
        return f"is not readable by user {os.geteuid()}; run as root"
    if not user.pw_shell.endswith("nologin"):
        return f"is not readable by user {user.pw_name}; run as root"
    parts = os.path.abspath(path).split("/")
    folders = ("/".join(parts[:count]) for count in range(2, len(parts)))
    blocked = next((folder for folder in folders if not os.access(folder, os.X_OK, effective_ids=True)), None)
    # If a parent directory blocks access, suggest `o+x` instead of changing its group. Several services may share a
    # directory such as /etc/vagus. The files in the directory are still protected by their own permissions.
    remedy = f"sudo chgrp {group} {path} && sudo chmod 0640 {path}" if blocked is None else f"sudo chmod o+x {blocked}"
    return f"is not readable by user {user.pw_name}: {remedy}"
