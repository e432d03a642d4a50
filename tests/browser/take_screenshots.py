"""Take screenshots of the web page, using the real controller on a simulated fleet (scenes.py).

    PYTHONPATH=tests python -m browser.take_screenshots                            # update docs/images/
    PYTHONPATH=tests python -m browser.take_screenshots --into DIRECTORY [SCENE…]  # light, dark and phone

This needs the Debian packages fonts-inter and pngquant.
"""

from __future__ import annotations

import argparse
import base64
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import Literal, NamedTuple

from playwright.sync_api import Page, ViewportSize

from browser.scenes import SCENES, run_scene
from browser.site_harness import FakeOperator, SiteHarness
from vagus_lab.chromium import chromium

IMAGES = Path(__file__).resolve().parents[2] / "docs" / "images"
MAX_BYTES = 150_000
DESKTOP, PHONE = ViewportSize(width=1440, height=900), ViewportSize(width=390, height=844)
LAPTOP = ViewportSize(width=1280, height=897)
# Frames a screenshot of a laptop and one of a phone. The background stays transparent, to suit both themes of a reader.
SIDE_BY_SIDE = """<body style="margin: 0"><div id="both" style="display: inline-flex; gap: 20px; align-items: start">
<img src="data:image/png;base64,{}" style="border: 1px solid #b9c1be; border-radius: 12px">
<img src="data:image/png;base64,{}" style="border: 8px solid #3a4441; border-radius: 32px"></div>"""
# Make Inter the system font. The page uses the system font, and a server lacks the fonts that a desktop has.
FONTS = """<fontconfig><include>/etc/fonts/fonts.conf</include>{}</fontconfig>""".format(
    "".join(
        f'<match><test name="family"><string>{family}</string></test>'
        '<edit name="family" mode="prepend" binding="strong"><string>Inter</string></edit></match>'
        for family in ("sans", "sans-serif", "system-ui")
    )
)


class Screenshot(NamedTuple):
    name: str
    scene: str
    path: str = "/"
    scheme: Literal["light", "dark"] = "light"
    size: ViewportSize = DESKTOP
    full_page: bool = False
    # Whether the same page appears beside it on a phone, in the dark theme.
    with_phone: bool = False


DOCS_SCREENSHOTS = (
    Screenshot("fleet-light", "cluster", size=LAPTOP, with_phone=True),
    Screenshot("fleet-well", "well"),
    Screenshot("fleet-home-offline", "home-offline"),
    Screenshot("fleet-quorum-lost", "quorum-lost", scheme="dark"),
    Screenshot("settings-light", "well", "/settings/silences"),
)


def add_sample_settings(page: Page, site: SiteHarness) -> None:
    """Add the notification channel and maintenance window that the screenshot of the settings page shows."""
    channel = {"name": "phone", "url": "json://127.0.0.1:9", "quiet": ["* 23:00-07:00 Europe/Berlin"]}
    window = {"at": "sun 02:00-05:00 Europe/Berlin", "reason": "router firmware", "scope": "site", "target": "berlin"}
    for path, data in (("notifications", channel), ("windows", window)):
        response = page.request.post(f"{site.url}/api/v1/{path}", data=data, headers={"X-Vagus-Request": "page"})
        assert response.ok, response.text()


def add_phone(page: Page, file: Path, height: int) -> None:
    """Put a screenshot of the open page on a phone beside the picture in `file`, which is `height` pixels high."""
    # The phone's frame is 14 pixels thicker than the laptop's.
    page.set_viewport_size(ViewportSize(width=PHONE["width"], height=height - 14))
    page.emulate_media(color_scheme="dark")
    page.wait_for_timeout(900)
    pictures = [base64.b64encode(picture).decode() for picture in (file.read_bytes(), page.screenshot())]
    with page.context.new_page() as canvas:
        canvas.set_viewport_size(ViewportSize(width=1920, height=1080))
        canvas.set_content(SIDE_BY_SIDE.format(*pictures))
        canvas.locator("#both").screenshot(path=file, omit_background=True)


def take_screenshots(site: SiteHarness, shots: Iterable[Screenshot], directory: Path) -> list[Path]:
    files = []
    with chromium() as browser, browser.new_context(reduced_motion="reduce", timezone_id="Europe/Berlin") as context:
        context.set_default_timeout(60_000)
        page = context.new_page()
        page.on("pageerror", lambda error: sys.stderr.write(f"{error.stack}\n"))
        site.authenticate(context)
        for shot in shots:
            site.load_fleet(run_scene(SCENES[shot.scene]))
            if shot.name == "settings-light":
                add_sample_settings(page, site)
            page.set_viewport_size(shot.size)
            page.emulate_media(color_scheme=shot.scheme)
            site.open(page, shot.path)
            page.wait_for_timeout(900)
            files.append(directory / f"{shot.name}.png")
            page.screenshot(path=files[-1], full_page=shot.full_page)
            if shot.with_phone:
                add_phone(page, files[-1], shot.size["height"])
    return files


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("scenes", nargs="*", metavar="SCENE", help=", ".join(SCENES))
    parser.add_argument("--into", type=Path, metavar="DIRECTORY")
    parser.add_argument("--path", default="/", help="another page; its charts show made-up figures")
    options = parser.parse_args()
    if unknown := set(options.scenes) - set(SCENES):
        parser.error(f"no scene {', '.join(sorted(unknown))}; choose from {', '.join(SCENES)}")
    if not options.into and shutil.which("pngquant") is None:
        raise SystemExit("pngquant makes the pictures small: apt-get install pngquant")
    views = (("light", "light", DESKTOP, False), ("dark", "dark", DESKTOP, True), ("phone", "light", PHONE, True))
    shots = [
        Screenshot(f"{scene}-{name}", scene, options.path, *view)
        for scene in options.scenes or SCENES
        for name, *view in views
    ]
    into: Path = options.into or IMAGES
    into.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="vagus-pictures-") as directory:
        fonts = Path(directory, "fonts.conf")
        fonts.write_text(FONTS)
        os.environ.setdefault("FONTCONFIG_FILE", str(fonts))
        site = SiteHarness(FakeOperator(), Path(directory))
        site.start()
        try:
            files = take_screenshots(site, shots if options.into else DOCS_SCREENSHOTS, into)
        finally:
            site.stop()
    if options.into:
        return
    subprocess.run(["pngquant", "--force", "--ext", ".png", "--speed", "1", "128", *map(str, files)], check=True)
    large = [file.name for file in files if file.stat().st_size > MAX_BYTES]
    if large:
        raise SystemExit(f"larger than {MAX_BYTES} bytes: {', '.join(large)}")


if __name__ == "__main__":
    main()
