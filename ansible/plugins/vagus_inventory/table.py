"""Generates the table of variables in docs/ansible.md from the roles' `argument_specs`.

Run it with `python3 -m vagus_inventory.table`.
"""

from __future__ import annotations

import json
import sys
from typing import Any

from vagus_inventory.variables import Variable, declared_variables

BEGIN = "<!-- variables: made by python3 -m vagus_inventory.table -->"
END = "<!-- end of variables -->"


def render_table(variables: list[Variable]) -> str:
    lines = [BEGIN, "| variable | default | meaning |", "| --- | --- | --- |"]
    for variable in variables:
        default = "required" if variable.required else f"`{_format_default(variable)}`"
        kind = " or ".join(map(str, variable.choices)) or variable.kind
        lines.append(f"| `{variable.name}` ({kind}) | {default} | {variable.description} |")
    return "\n".join([*lines, END])


def _format_default(variable: Variable) -> str:
    value: Any = variable.default
    return str(value) if isinstance(value, str) and value else json.dumps(value)


if __name__ == "__main__":
    sys.stdout.write(render_table(list(declared_variables().values())) + "\n")
