"""Installs vagus on a machine, and uninstalls it.

The module `machine` defines the desired state of a machine. `plans` turns that state into a list of files and systemd
units, and `apply` installs them. `remove` uninstalls vagus.

The join line (the one-line command that adds a node), `vagus-agent setup`, `vagus-controller setup` and the Ansible
roles all use this package. The modules listed in `bundle` use only the standard library, so they can run on a machine
where vagus is not installed yet.
"""
