"""Small file systems in memory, which only this run can see."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

MIB = 1 << 20
# A replica's margin is at least 16 MiB, and at most a tenth of this.
DISK_BYTES = 256 * MIB
# The program's save needs this much space. That is above twice the margin, where the status warns.
SAVE_BYTES = 60 * MIB
PRIVATE = ["unshare", "--mount", "--propagation", "private"]
INSIDE_VARIABLE = "LIFE_HAS_PRIVATE_MOUNTS"


def enter_private_mounts() -> str | None:
    """Starts this script again in a new mount namespace, or returns why that is impossible."""
    if os.environ.pop(INSIDE_VARIABLE, None):
        return None
    if shutil.which(PRIVATE[0]) is None:
        return f"{PRIVATE[0]} is not installed"
    with tempfile.TemporaryDirectory() as folder:
        command = [*PRIVATE, "mount", "-t", "tmpfs", "probe", folder]
        probe = subprocess.run(command, capture_output=True, text=True, check=False)
    if probe.returncode != 0:
        return probe.stderr.strip()
    os.environ[INSIDE_VARIABLE] = "yes"
    os.execvp(PRIVATE[0], [*PRIVATE, sys.executable, *sys.argv])


class Disk:
    def __init__(self, folder: str) -> None:
        self.folder = folder
        self.ballast = Path(folder, "ballast")
        os.mkdir(folder)
        options = f"size={DISK_BYTES},mode=700"
        subprocess.run(["mount", "-t", "tmpfs", "-o", options, "disk", folder], check=True)

    def leave_free(self, free_bytes: int) -> None:
        """Takes the rest with a file. A smaller file system would have a smaller margin."""
        with open(self.ballast, "ab", buffering=0) as file:
            # The member writes and deletes meanwhile, so the last steps are small.
            while (excess := shutil.disk_usage(self.folder).free - free_bytes) > 0:
                end = os.fstat(file.fileno()).st_size
                try:
                    os.posix_fallocate(file.fileno(), end, max(excess // 2, 4096))
                except OSError:
                    if shutil.disk_usage(self.folder).free > free_bytes + MIB:
                        raise

    def make_space(self) -> None:
        self.ballast.unlink(missing_ok=True)

    def unmount(self, keeps_files: bool) -> None:
        self.make_space()
        if keeps_files:
            # A path may be too long to copy, but the rest still helps.
            copy = ["cp", "-a", self.folder, f"{self.folder}.disk"]
            subprocess.run(copy, stderr=subprocess.DEVNULL, check=False)
        subprocess.run(["umount", "--lazy", self.folder], check=True)
        os.rmdir(self.folder)
