"""The walks over key-value servers, shards and embedded servers.

- `walk`: the three walks, with the actions of the clients.
- `faults`: their base class, with the faults and the actions of the operator.
- `limits`: the limits and options that a seed may choose.
- `operator`: the operator who changes the membership at any time.
- `bootstrap`: the bootstrap of a cluster of which one node is down.
- `stray_server`: a server that is started by mistake at a member's address.
- `copies`: servers that are started by mistake from a copy of a member's directory.
- `small_disks`: the ending in which the servers' own files fill their disks.
- `turns`, `in_flight`: the moments at which a fault can be aimed.
- `parameters`: random changes with CONFIG SET.
"""
