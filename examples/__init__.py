"""Examples of Leto, among them a replicated counter on asyncio, trio, threads and a simple loop.

Read `counter` (the state machine) first, then the driver that is closest to your own program. The
drivers share the helpers in `leto_adapters.driving`. If you do not want to drive the Raft core
yourself, read only `counter_replicated`. Each example is a program:

    python -m examples.counter_asyncio

Those drivers have fixed members. `sqlite_driver` is the complete one: it has its own store and
transport, adds and removes members, and replaces a lost disk. `sqlite_cluster` runs it.
"""
