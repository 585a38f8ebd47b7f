"""The real world for Leto: asyncio sockets, files that are synced, signals and the command line.

It holds no rule of Raft and no command's meaning; it performs what `leto` orders and reports
what happened. Reading order: `command_line` (how a node is started), `options` (what it is told)
and `option_values` (what that means), `directory` and `listening` (what it takes hold of first, of
`resources`), `runtime` (the driver, which looks for `gc_control`), `turns` (those of the `program` that it drives, by
the `clock`), `connection` (which ends in `lingering`), `dialer` and `disk` (what it drives), `tls` and `certificates` (how connections are encrypted), `reload` (files that change meanwhile), `logs` (what it says),
`version` (what it says that it is) and `watchdog` (which ends a process that stands still).
Beside the server: `http` (what a node tells monitors and browsers) and `commands`, such as `leto
status`, of which `importing` is the work of one. For programs: `replicated`, a class of
theirs on every host, and `client`, locks and queues on a cluster; both are made of `leases` and, for programs without asyncio, `threads`. For trying it out: `processes`,
and `demo`, a cluster on this machine.

Drivers of your own, around `leto.raft.Node` alone: `driving`.
"""
