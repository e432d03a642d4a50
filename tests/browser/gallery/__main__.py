"""Write everything that vagus shows in typical situations, for reading it as an operator would.

The real controller and the agents' decision code run a simulated fleet in virtual time. Each situation gets a folder
with notifications.txt, vagusctl.txt, log.txt, and the text and a screenshot of each page. Charts show made-up figures.
"""

from __future__ import annotations

import argparse
import logging
import sys
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from typer.main import get_command

from browser.gallery import capture
from browser.gallery.site import run_vagusctl
from browser.gallery.situations import SITUATIONS
from vagus_controller.ctl.main import app
from vagus_lab.chromium import chromium


def _transcript(commands: Iterable[tuple[str, str]]) -> str:
    return "\n".join(f"$ vagusctl {command}\n{output}" for command, output in commands)


@contextmanager
def _log_to(file: Path) -> Iterator[None]:
    log, handler = logging.getLogger("vagus"), logging.FileHandler(file, "w")
    handler.setFormatter(logging.Formatter("%(levelname)s %(message)s"))
    log.setLevel(logging.INFO)
    log.addHandler(handler)
    try:
        yield
    finally:
        log.removeHandler(handler)
        handler.close()


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/gallery",
        description=__doc__,
        epilog="\n".join(f"{name:14} {situation.story.__doc__}" for name, situation in SITUATIONS.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("into", type=Path, metavar="DIRECTORY")
    parser.add_argument("situations", nargs="*", metavar="SITUATION", help="default: all")
    parser.add_argument("--no-browser", action="store_true", help="skip the web pages")
    parser.add_argument("--page", action="append", default=[], help="only this page, such as fleet, pair or incident")
    parser.add_argument("--width", type=int, default=1280, help="width of the browser in pixels")
    parser.add_argument("--run", action="append", default=[], metavar="COMMAND", help="only this vagusctl command")
    options = parser.parse_args()
    if unknown := set(options.situations) - set(SITUATIONS):
        parser.error(f"no situation {', '.join(sorted(unknown))}; choose from {', '.join(SITUATIONS)}")
    return options


def main() -> None:
    options = _parse_arguments()
    options.into.mkdir(parents=True, exist_ok=True)
    if not options.situations:
        helps = ["--help", *(f"{name} --help" for name in get_command(app).commands)]
        (options.into / "help.txt").write_text(_transcript((command, run_vagusctl(command)) for command in helps))
    with ExitStack() as stack:
        browser = None if options.no_browser else stack.enter_context(chromium())
        for name in options.situations or SITUATIONS:
            situation, folder = SITUATIONS[name], options.into / name
            folder.mkdir(exist_ok=True)
            (folder / "situation.txt").write_text(f"{situation.story.__doc__}\n")
            with _log_to(folder / "log.txt"), capture.play(situation) as site:
                sent = site.fleet.controller.notifications
                (folder / "notifications.txt").write_text("\n".join(f"{item.title}\n{item.text}\n" for item in sent))
                site.transcript.clear()
                for command in options.run or capture.commands(site, situation):
                    site.type(command)
                (folder / "vagusctl.txt").write_text(_transcript(site.transcript))
                if browser is not None:
                    paths = {
                        page: path
                        for page, path in capture.pages(site, situation).items()
                        if not options.page or page.partition("-")[0] in options.page
                    }
                    capture.save_pages(browser, site, paths, folder, options.width)
            sys.stderr.write(f"{folder}\n")


if __name__ == "__main__":
    main()
