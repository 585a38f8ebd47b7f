"""A replicated counter without a driver: one call of `replicate` starts each of three nodes.

The first node bootstraps the cluster, and the others join it. The library handles storage, network,
elections, membership and snapshots. Run it with `python -m examples.counter_replicated`.
"""

import asyncio
import tempfile
from contextlib import AsyncExitStack
from pathlib import Path

from examples.counter import Counter, decoded, encoded
from leto_adapters.driving.peers import free_address
from leto_adapters.replicated import NotLeader, ReplicatedNode, replicate

CounterNode = ReplicatedNode[Counter]


async def add(node: CounterNode, number: int) -> int:
    """Add to the counter, at any node."""
    while True:
        try:
            return decoded(await node.propose(encoded(number)))
        except NotLeader:  # not applied, so it is safe to retry
            continue


async def value(node: CounterNode) -> int:
    """Read the counter on any node. The result includes every acknowledged write."""
    return await node.query(lambda counter: counter.value)


async def main(root: Path) -> None:
    """Count to twenty. Stop the leader at ten, and restart it at the end."""
    a, b, c = (free_address() for _ in "abc")
    async with AsyncExitStack() as others:
        async with replicate(Counter(), name="a", directory=root / "a", address=a) as first:
            nodes = [first]
            for name, at in (("b", b), ("c", c)):
                node = replicate(Counter(), name=name, directory=root / name, address=at, join=a)
                nodes.append(await others.enter_async_context(node))
            for count in range(10):
                await add(nodes[count % 3], 1)
        nodes.remove(first)
        for count in range(10):
            await add(nodes[count % 2], 1)
        async with replicate(Counter(), name="a", directory=root / "a", address=a) as restarted:
            total = await value(restarted)
            print(f"a led, was stopped, is back from its disk, and counts {total}")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        asyncio.run(main(Path(scratch)))
