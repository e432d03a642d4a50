"""Documents the options shared by modules that call the controller. module_utils/vagus_api.py defines them."""

from __future__ import annotations


class ModuleDocFragment:
    DOCUMENTATION = r"""
options:
  url:
    description: Where the controller listens.
    type: str
    default: http://127.0.0.1:8118
  token_file:
    description: The file with the controller's API token, on the controller's host.
    type: path
    default: /var/lib/vagus-controller/token
"""
