"""The choices that a join line carries as options, so that whoever runs the line can see them."""


def with_options(line: str, *, allow_upgrades: bool, frugal: bool) -> str:
    options = (" --allow-upgrades" if allow_upgrades else "") + (" --frugal" if frugal else "")
    return f"{line} -s --{options}" if options else line
