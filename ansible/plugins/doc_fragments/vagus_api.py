"""Documents the options shared by modules that call the controller. module_utils/vagus_api.py defines them."""

from __future__ import annotations


class ModuleDocFragment:
    DOCUMENTATION = r"""
options:
  url:
    description: The URL of the controller's API.
    type: str
    default: http://127.0.0.1:8118
  token_file:
    description: The path of the API token file on the controller's host.
    type: path
    default: /var/lib/vagus-controller/token
"""
