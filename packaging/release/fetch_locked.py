"""Downloads the locked files of all targets in one run of pip. It runs in the environment of the build tools.

    fetch_locked.py FOLDER PROJECT/FILE...

`pip download` handles one target at a time, and each time examines every file that a project has ever published. The
locks already name the files, so this script only looks up their addresses. It prints the name of each downloaded file.

It uses pip's internals in order to follow the user's mirrors, proxies and certificates. That is safe because pip's
version is locked, and because the caller verifies the hashes and leaves any missing file to `pip download`.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from optparse import Values
from pathlib import Path
from typing import Final

from pip._internal.commands.download import DownloadCommand
from pip._internal.index.collector import IndexContent, LinkCollector, parse_links
from pip._internal.models.link import Link
from pip._internal.network.utils import HEADERS, response_chunks

_CONNECTIONS: Final = 4


class FetchCommand(DownloadCommand):
    def run(self, options: Values, args: list[str]) -> int:
        projects: dict[str, set[str]] = {}
        for argument in args[1:]:
            project, file = argument.split("/")
            projects.setdefault(project, set()).add(file)
        collector = LinkCollector.create(self.get_default_session(options), options)
        with ThreadPoolExecutor(_CONNECTIONS) as pool:
            # The first error cancels the projects that have not started.
            list(pool.map(partial(_fetch_project, collector, Path(args[0])), projects, projects.values()))
        return 0


def _fetch_project(collector: LinkCollector, folder: Path, project: str, missing: set[str]) -> None:
    for url in collector.search_scope.get_index_urls_locations(project):
        page = collector.fetch_response(Link(url, cache_link_parsing=False))
        for link in parse_links(_only_files(page, missing)) if page else ():
            if link.filename in missing:
                with collector.session.get(link.url_without_fragment, headers=HEADERS, stream=True) as response:
                    response.raise_for_status()
                    with (folder / link.filename).open("wb") as file:
                        file.writelines(response_chunks(response))
                missing.remove(link.filename)
                sys.stdout.write(f"{link.filename}\n")
        if not missing:
            return
    raise LookupError(f"no index has {min(missing)}")


def _only_files(page: IndexContent, names: Collection[str]) -> IndexContent:
    """Remove the other files from an index page, because parsing thousands of links takes seconds on a Pi."""
    if "json" in page.content_type.lower():
        files = [file for file in json.loads(page.content)["files"] if file["filename"] in names]
        return replace(page, content=json.dumps({"files": files}).encode())
    head, *anchors = page.content.split(b"<a ")
    wanted = [anchor for anchor in anchors if any(name.encode() in anchor for name in names)]
    return replace(page, content=b"<a ".join((head, *wanted)))


if __name__ == "__main__":
    sys.exit(FetchCommand("download", "").main(sys.argv[1:]))
