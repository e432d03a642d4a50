"""The choices that a join line carries as options, so that whoever runs the line can see them."""


def with_options(line: str, *, allow_upgrades: bool, frugal: bool) -> str:
    options = " --allow-upgrades" * allow_upgrades + " --frugal" * frugal
    return f"{line} -s --{options}" if options else line
