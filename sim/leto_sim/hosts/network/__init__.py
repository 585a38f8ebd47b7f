"""The network of simulated hosts, and the sockets that programs see. They behave as on Linux.

`base` has the network, each process's table of descriptors, and what all sockets have in common.
`tcp`, `udp` and `unix` are the kernel's side of each kind of socket; nothing in them blocks.
`sockets` adds Python's methods and timeouts, `tls` adds encryption, and `polling` waits for several
descriptors at once.
"""
