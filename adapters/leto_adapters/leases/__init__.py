"""Blocks that hold a lease: a lock, a leadership or a job. Both libraries for programs use them.

The cluster records who holds each lease, and until when. A block waits for its lease, and a task
renews it in the background.

A process can be paused at any moment, also just after it has checked its lease. So each lock comes
with an increasing fencing token, and the protected resource should reject a token lower than one
that it has seen.

Modules, in reading order:

- `claims`: the requests that `leto_adapters.replicated` and `leto_adapters.client` implement
- `lease`: the deadline of a granted lease, its renewal and its loss
- `context`: the `async with` block, which waits for a lease and releases it

Invariants:
    1. A block begins only with a valid lease.
    2. A lease ends in this process before it ends in the cluster, and never becomes valid again.
    3. A lease is released only after its block has ended.
    4. Each claim has its own holder id, and gets at most one job.
"""

from leto_adapters.leases.claims import Claim, JobClaim
from leto_adapters.leases.context import LeaseContext, LeaseUnavailable
from leto_adapters.leases.lease import LeaseLost

__all__ = ["Claim", "JobClaim", "LeaseContext", "LeaseLost", "LeaseUnavailable"]
