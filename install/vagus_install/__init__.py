"""Sets machines up: a description (`machine`) → its files and units (`plans`, pure) → `apply`, or `remove`.

The join line, `vagus-agent setup`, `vagus-controller setup` and the Ansible roles all go through here. The modules that
`bundle` lists use the standard library alone, so they run on a machine that has no release yet.
"""
