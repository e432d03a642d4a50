"""Sets up machines. `plans` turns a description (`machine`) into files and units, and `apply` installs them.

`remove` uninstalls. The join line (the one-line command that adds a node), `vagus-agent setup`, `vagus-controller
setup` and the Ansible roles all use this package. The modules listed in `bundle` use only the standard library, so they
can run on a machine that has no release yet.
"""
