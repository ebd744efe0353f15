"""The time of day of all hosts in a lab. guest/clock.c applies it."""

import struct
import time
from pathlib import Path

from systemdlab.processes import run

MOUNT = "/opt/clock"
JUMP = struct.Struct("qq")
JUMPS_BYTES = 4096


class Clock:
    def __init__(self, directory):
        self.directory = directory
        self.jumps = []
        directory.mkdir()
        (directory / "jumps").write_bytes(bytes(JUMPS_BYTES))
        (directory / "preload").write_text(f"{MOUNT}/clock.so\n")
        # Go's threads have no thread-local storage for a stack protector to read.
        run([
            "clang", "-shared", "-fPIC", "-O1", "-fno-stack-protector", "-Wl,-Bsymbolic", f'-DJUMPS_FILE="{MOUNT}/jumps"',
            f"-DJUMPS_BYTES={JUMPS_BYTES}", "-o", directory / "clock.so", Path(__file__).parents[1] / "guest/clock.c"])
        run(["chmod", "-R", "a+rX", directory])

    @property
    def nspawn_options(self):
        return [f"--bind-ro={self.directory}:{MOUNT}", f"--bind-ro={self.directory}/preload:/etc/ld.so.preload"]

    def now(self):
        return time.time() + sum(self.jumps)

    def advance(self, days):
        with open(self.directory / "jumps", "r+b") as file:
            file.seek(len(self.jumps) * JUMP.size)
            file.write(JUMP.pack(time.time_ns(), days * 86_400))
        self.jumps.append(days * 86_400)
