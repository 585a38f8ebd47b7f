"""The node that `replicate` runs in a program.

- `arguments`: validates the arguments of `replicate`
- `lifecycle`: starts and stops the node
- `runner`: runs its server, and restarts it for a repair
"""
