"""Files as a service will find them, which runs as a user of its own: root may read everything, and would miss that."""

from __future__ import annotations

import grp
import os
import pwd
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def acting_as(name: str) -> Iterator[None]:
    """Opens files with the rights of this user. Only root can; without such a user nothing is different."""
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


def how_to_let_in(path: str) -> str:
    """Who may not read `path`, and the command that changes it: for the file, or for a folder above it."""
    try:
        user = pwd.getpwuid(os.geteuid())
        group = grp.getgrgid(user.pw_gid).gr_name
    except KeyError:
        return f"is not readable by user {os.geteuid()}; run as root"
    if not user.pw_shell.endswith("nologin"):
        return f"is not readable by user {user.pw_name}; run as root"
    parts = os.path.abspath(path).split("/")
    folders = ("/".join(parts[:count]) for count in range(2, len(parts)))
    closed = next((folder for folder in folders if not os.access(folder, os.X_OK, effective_ids=True)), None)
    # A folder may be several services', as /etc/vagus is: it is opened to all, and its files stay what they are.
    remedy = f"chgrp {group} {path} && chmod 0640 {path}" if closed is None else f"chmod o+x {closed}"
    return f"is not readable by user {user.pw_name}: {remedy}"
