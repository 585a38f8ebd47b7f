"""Python services on simulated hosts, with threads, sockets, files and faults from one seed.

The system calls are simulated, not the event loop. Programs keep asyncio's own loop, their threads
and real files.

The modules, in reading order:
    - For tests: `world`, `host`, `storm`.
    - Running processes: `kernel`, `process`, `threads`, `dispatcher`, `current`, `teardown`.
    - The network: `network`, `endpoints`, `sockets`.
    - Files: `disk`, `power_loss`.
    - What programs call: `fakes`. What each has for itself: `isolation`.
    - Checks and failures: `raft`, `search`, `journal`, `report`, `page`.
"""

from leto_sim.hosts.errors import OutsideTheWorld, SimulationWarning, Stuck, TookTooLong
from leto_sim.hosts.host import Host
from leto_sim.hosts.storm import FAULTS
from leto_sim.hosts.world import HostWorld

__all__ = [
    "FAULTS",
    "Host",
    "HostWorld",
    "OutsideTheWorld",
    "SimulationWarning",
    "Stuck",
    "TookTooLong",
]
