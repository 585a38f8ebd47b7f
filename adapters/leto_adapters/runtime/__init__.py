"""The asyncio runtime, which runs a sans-IO program on a real host.

- `driver`: opens and closes connections for the program, and shuts it down
- `turns`: the main loop, which passes events to the program and performs its actions
- `event_loop`: the choice between asyncio's own loop and uvloop
- `program` and `clock`: the interface of the program, and the time that it is given
- `directory` and `disk`: the lock on the data directory, and the thread that writes files
- `resources`: the limits of the process, such as memory and open files
- `gc_control` and `watchdog`: garbage collection, and detection of a stalled event loop
"""

from leto.platforms import require_posix

require_posix("A Leto node")
