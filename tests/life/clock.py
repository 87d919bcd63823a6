"""Lets days pass for the members and the operators' commands, with libfaketime."""

from __future__ import annotations

import os
import time
from pathlib import Path

LIBRARY = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
OFFSET_FILE = "clock-offset"
CACHE_SECONDS = 1


class Clock:
    def __init__(self) -> None:
        self.days_ahead = 0

    def install(self) -> None:
        """Gives this clock to each process that starts from now on."""
        self.write_offset()
        os.environ.update(
            LD_PRELOAD=str(LIBRARY),
            FAKETIME_TIMESTAMP_FILE=os.path.abspath(OFFSET_FILE),
            FAKETIME_CACHE_DURATION=str(CACHE_SECONDS),
            # Timeouts must not expire when the days pass.
            FAKETIME_DONT_FAKE_MONOTONIC="1",
            NO_FAKE_STAT="1",
        )

    def advance(self, days: int) -> None:
        """Returns once every process has the new time."""
        self.days_ahead += days
        self.write_offset()
        time.sleep(2 * CACHE_SECONDS)

    def write_offset(self) -> None:
        # No process may read a file that is half written.
        draft = Path(f"{OFFSET_FILE}.new")
        draft.write_text(f"+{self.days_ahead}d\n")
        draft.replace(OFFSET_FILE)
