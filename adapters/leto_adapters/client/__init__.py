"""What many programs build on Redis, right on a Leto cluster: a dict, a counter, a lock, a leader, a queue.

Reading order: `cluster` (`connect`, and all that it gives), `primitives` (these five), `session` (each write is done
once, at whichever node), `scripts` (what the cluster does at once), `blocking` (the same for threads).
They are those of `leto_adapters.replicated`, for programs that run no node. redis-py is the extra `client`.
"""

from leto_adapters.client.blocking import connect_blocking
from leto_adapters.client.cluster import Cluster, connect
from leto_adapters.client.primitives import Counter, Job, Queue, ReplicatedDict
from leto_adapters.client.session import NoAnswer, Unknown
from leto_adapters.leases import LeaseLost

__all__ = [
    "Cluster",
    "Counter",
    "Job",
    "LeaseLost",
    "NoAnswer",
    "Queue",
    "ReplicatedDict",
    "Unknown",
    "connect",
    "connect_blocking",
]
