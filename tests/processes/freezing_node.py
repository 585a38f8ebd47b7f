"""A `leto` node that freezes its heap all the time, as a node with growing data does now and then.

On SIGUSR2, it prints a line of JSON about the garbage that was frozen since the last such signal.
A real node would never free it.
"""

import asyncio
import gc
import json
import os
import signal
import sys
from collections import Counter

from leto_adapters.launcher import main

FREEZE_INTERVAL_S = 0.005
BUFFER_BYTES_MIN = 4_096


def freeze():
    gc.collect()
    gc.freeze()


def keep_freezing():
    freeze()
    asyncio.get_running_loop().call_later(FREEZE_INTERVAL_S, keep_freezing)


def count_buffers(garbage):
    """Count the long strings in the garbage, also in containers that the collector ignores."""
    count, contents = 0, gc.get_referents(*garbage)
    while contents := [each for each in contents if not gc.is_tracked(each)]:
        strings = [each for each in contents if isinstance(each, bytes | bytearray)]
        count += sum(len(string) >= BUFFER_BYTES_MIN for string in strings)
        contents = gc.get_referents(*contents)
    return count


def report():
    gc.collect()
    gc.unfreeze()
    gc.set_debug(gc.DEBUG_SAVEALL)
    gc.collect()
    gc.set_debug(0)
    types = Counter(type(each).__name__ for each in gc.garbage)
    line = json.dumps({"types": types, "buffers": count_buffers(gc.garbage)})
    gc.garbage.clear()
    freeze()
    os.write(sys.stdout.fileno(), f"frozen garbage: {line}\n".encode())


def on_first_signal(*_):
    loop = asyncio.get_running_loop()
    signal.signal(signal.SIGUSR2, lambda *_: loop.call_soon_threadsafe(report))
    loop.call_soon_threadsafe(keep_freezing)
    loop.call_soon_threadsafe(report)


if __name__ == "__main__":
    if sys.argv.pop(1) == "asyncio":
        sys.modules["uvloop"] = None  # its import then fails
    signal.signal(signal.SIGUSR2, on_first_signal)
    sys.exit(main())
