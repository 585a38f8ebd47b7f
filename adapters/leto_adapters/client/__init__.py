"""A client library with a dict, counter, lock, leader election and job queue on a Leto cluster.

These are the primitives of `leto_adapters.replicated`, for programs that do not run a node
themselves. The library needs redis-py, which the `client` extra installs. Start with `connect`, or
with `connect_blocking` if your program does not use asyncio.

Modules, in reading order:

- `cluster`: `connect` and the `Cluster` object that it yields
- `primitives`: the dict, counter and queue
- `locks`: locks and leader election
- `session`: retries on other nodes, with each write applied at most once
- `priority`: the semaphore at which renewals and releases go first
- `scripts`: the Lua scripts that make lock and queue operations atomic
- `blocking`: the same API for threads
- `connection`: the handling of resets, TLS, slow DNS and forks in a connection
"""

from leto_adapters.client.blocking import connect_blocking
from leto_adapters.client.cluster import Cluster, connect
from leto_adapters.client.primitives import Counter, Job, Queue, ReplicatedDict
from leto_adapters.client.session import NoAnswer, Unknown
from leto_adapters.leases import LeaseContext, LeaseLost, LeaseUnavailable
from leto_adapters.threads import BlockingContext

__all__ = [
    "BlockingContext",
    "Cluster",
    "Counter",
    "Job",
    "LeaseContext",
    "LeaseLost",
    "LeaseUnavailable",
    "NoAnswer",
    "Queue",
    "ReplicatedDict",
    "Unknown",
    "connect",
    "connect_blocking",
]
