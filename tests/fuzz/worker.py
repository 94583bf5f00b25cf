"""Fuzzes one target in this process: `python -m tests.fuzz.worker NAME DIRECTORY [libFuzzer options]`.

An undocumented exception or a slow input is saved as `finding-*`, once for each place, and fuzzing goes on. libFuzzer
itself ends the process, and saves the input, when it exceeds the limit on memory or hangs.
"""

import sys
import tempfile
import time
import traceback
import zlib
from pathlib import Path
from random import Random

import atheris

LARGE_BYTES = 64 << 10
LARGE_ONE_IN = 1024
BASE_S = 1.0  # of processor time for any input,
BYTE_S = 100e-6  # and for each byte: instrumented Python is slow, but a quadratic parser is slower


def enlarged(data):
    """Repeats a part of some inputs, chosen by their checksum: mutation alone does not reach long numbers, deep nesting
    or quadratic time."""
    checksum = zlib.crc32(data)
    if not data or checksum % LARGE_ONE_IN:
        return data
    rng = Random(checksum)
    start = rng.randrange(len(data))
    part = data[start : start + rng.choice((1, 1, 2, 6, 40))]
    return data[:start] + part * (LARGE_BYTES // len(part)) + data[start:]


def main():
    name, directory, *options = sys.argv[1:]
    directory, seen = Path(directory), set()
    scratch = Path(tempfile.mkdtemp(dir=directory, prefix="scratch-"))
    with atheris.instrument_imports(include=["rewinddb"], enable_loader_override=False):
        from tests.fuzz.targets import TARGETS

        target = TARGETS[name](scratch)
    for number, seed in enumerate(target.seeds):
        (directory / "corpus" / f"seed-{number}").write_bytes(seed)
        target.run(seed)  # also loads what is imported on first use, which is not to count as slow

    def save(kind, data, details):
        if kind not in seen:
            seen.add(kind)
            (directory / f"finding-{kind}").write_bytes(data)
            sys.stderr.write(f"FINDING {kind}\n{details[-2000:]}\n")

    def test_one_input(data):
        data, began_s = enlarged(data), time.process_time()
        try:
            target.run(data)
        except Exception as error:
            frames = traceback.extract_tb(error.__traceback__)
            last = next((frame for frame in reversed(frames) if "site-packages" not in frame.filename), frames[-1])
            save(f"{type(error).__name__}-{Path(last.filename).stem}-{last.name}", data, traceback.format_exc(-4))
        if (took_s := time.process_time() - began_s) > BASE_S + BYTE_S * len(data):
            save("slow", data, f"{len(data)} bytes took {took_s:.1f} s")

    atheris.Setup([sys.argv[0], str(directory / "corpus"), *options], test_one_input)
    atheris.Fuzz()


if __name__ == "__main__":
    main()
