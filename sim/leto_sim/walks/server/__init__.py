"""Random walks (short randomized test runs) over whole simulated servers.

They use the simulated network, the disks and the checkers of `leto_sim.server_level`.

- `walk`: the three walks, with the actions of the clients.
- `faults`: their base class, with the faults and the actions of the operator.
- `limits`: the limits and options that a seed may choose.
- `cluster`: the simulated servers, and how they must recover in the end.
- `operator`: the operator who changes the membership at any time.
- `stray_server`: a server that is started by mistake at a member's address.
- `connection`: a client's connection, and the rules for any reply.
- `operations`: the commands that clients send, and the ways to wrap them.
- `reference`: the model that predicts each reply.
- `client`, `clients`: the rules for one client's replies, and for all clients in the end.
- `queue`: the rules for blocking pops.

`one_store` checks that several shards behave like one store.
"""
