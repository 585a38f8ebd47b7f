"""The host of a node as one value: time, connections, the disk and the secret of the cluster."""

from collections.abc import Callable
from typing import Final

import attrs

from leto.raft.types import Rng
from leto.server.host.background import BackgroundJobs
from leto.server.host.connection_table import ConnectionTable
from leto.server.host.disk_queue import DiskQueue
from leto.server.host.disk_space import DiskSpace
from leto.server.host.randomness import SecureRandom
from leto.server.host.secret import ClusterSecret
from leto.server.host.timers import Timers
from leto.server.host.turn import Turn
from leto.server.settings import Settings

EXIT_FAILED: Final = 1
EXIT_BAD_DATA: Final = 4
EXIT_NOT_A_MEMBER: Final = 5  # the cluster refuses the node, or has removed it


@attrs.frozen(kw_only=True)
class Host:
    """Is there before the node has booted. `stop` ends the node with an exit code and a line for the operator."""

    settings: Settings
    rng: Rng
    turn: Turn
    timers: Timers
    background: BackgroundJobs
    connection_table: ConnectionTable
    disk_queue: DiskQueue
    disk_space: DiskSpace
    secure_random: SecureRandom
    cluster_secret: ClusterSecret
    stop: Callable[[int, str], None]

    @classmethod
    def create(cls, settings: Settings, dice: Rng, stop: Callable[[int, str], None]) -> "Host":
        """Make the host of a node with these settings."""
        turn = Turn()
        timers, secrets = Timers(turn), SecureRandom(dice)
        return cls(
            settings=settings,
            rng=dice,
            turn=turn,
            timers=timers,
            background=BackgroundJobs(timers),
            connection_table=ConnectionTable(turn),
            disk_queue=DiskQueue(turn),
            disk_space=DiskSpace(turn, settings.limits.disk_reserve_bytes),
            secure_random=secrets,
            cluster_secret=ClusterSecret(settings, secrets),
            stop=stop,
        )
