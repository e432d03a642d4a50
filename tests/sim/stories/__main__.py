"""Plays the stories and rewrites their transcripts. Read the diff before you commit it."""

from __future__ import annotations

import argparse
import time

from sim.stories.catalog import names, play, stray_transcripts, transcript_file


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/update-stories", description=__doc__)
    parser.add_argument("words", nargs="*", metavar="WORD", help="play only the stories with such a word in their path")
    words = parser.parse_args().words
    chosen = [name for name in names() if not words or any(word in name for word in words)]
    if not chosen:
        parser.error(f"no story matches. The stories are: {', '.join(names())}")
    for name in chosen:
        began, file = time.process_time(), transcript_file(name)
        before, text = file.read_text("utf-8") if file.exists() else "", play(name).transcript
        file.write_text(text, "utf-8")
        print(f"{time.process_time() - began:5.1f} s  {name}{'' if text == before else '  CHANGED'}", flush=True)
    for file in stray_transcripts():
        file.unlink()
        print(f"Removed {file}, which has no script.")


if __name__ == "__main__":
    main()
