"""Checks of servers that are based on their bytes: those on the disks, and those at the sockets.

- `server_log`: a server's log, as the checks read it from the disk.
- `reply_checker`: the replies to writes agree with the log.
- `client_sockets`: each request gets one reply, in time.
- `outages`: with the job queue settings, a server that cannot serve closes its connections.
- `history`: the operations that are checked for linearizability.
- `key_comparison`: all nodes have the same data.
- `eviction`: only the keys that the policy allows are evicted.
- `duties`: eviction, expiry and compaction get done.
- `bounds`: memory and disk use stay bounded.
"""
