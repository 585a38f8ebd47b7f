"""The stream type and its commands.

Modules, in reading order:

- `records`: stream ids, and the ordered container for entries and pending entries.
- `value`: the stream, its consumer groups, and their format in snapshots.
- `commands`: XADD, XRANGE, XTRIM and the other commands on entries.
- `producers`: deduplication for XADD IDMP and IDMPAUTO.
- `xread`: XREAD, and the options that it shares with XREADGROUP.
- `consumer_groups`: XGROUP, XREADGROUP, XACK and XPENDING.
- `claims`: XCLAIM, XAUTOCLAIM and XNACK.
- `info`: XINFO.
- `references`: XDELEX, XACKDEL, and the policies KEEPREF, DELREF and ACKED.
"""
