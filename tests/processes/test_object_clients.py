"""Many clients of three `leto serve` processes, whose leaders fail."""

import asyncio
import os
import signal
import subprocess
import sys
from contextlib import AsyncExitStack
from pathlib import Path

from leto_adapters.replicated import Queue, connect
from tests.support.real_nodes import free_ports

CLIENT_COUNT = 200  # they fit into 256 open files


def test_no_call_is_lost_or_doubled_while_one_leader_is_killed_and_the_next_is_frozen(tmp_path):
    addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
    hosts, numbers = {}, {}

    def start(address):
        command = [
            Path(sys.executable).with_name("leto"),
            "serve",
            "leto_adapters.replicated:Queue",
        ]
        command += [tmp_path / address, "--address", address, "--join", ",".join(addresses)]
        hosts[address] = subprocess.Popen(command, env=os.environ | {"LETO_SECRET": "s"})

    async def work(name, queue, is_over):
        count = 0
        while not is_over.is_set():
            item = f"{name} {(count := count + 1)}"
            numbers[item] = await (queue.put(item) if count % 2 else queue.put.once(item, item))
            assert item == await queue.read(lambda it, item=item: it.waiting[numbers[item]])

    async def wait_for_calls(tasks):
        target = len(numbers) + 2 * CLIENT_COUNT
        while len(numbers) < target and not any(task.done() for task in tasks):  # noqa: ASYNC110
            await asyncio.sleep(0.1)

    async def find_leader(queues, other_than=None):
        while True:
            for queue in queues:
                if queue.node.leader_address not in (None, other_than):
                    return queue.node.leader_address
            await asyncio.sleep(0.1)

    async def run():
        async with AsyncExitStack() as stack:
            queues = [
                await stack.enter_async_context(connect(Queue, addresses, secret="s"))
                for _ in range(CLIENT_COUNT)
            ]
            is_over = asyncio.Event()
            tasks = [asyncio.create_task(work(*each, is_over)) for each in enumerate(queues)]
            await wait_for_calls(tasks)
            hosts[first := await find_leader(queues)].kill()
            hosts[first].wait()
            start(first)
            await wait_for_calls(tasks)
            hosts[second := await find_leader(queues, first)].send_signal(signal.SIGSTOP)
            await wait_for_calls(tasks)
            hosts[second].send_signal(signal.SIGCONT)
            await wait_for_calls(tasks)
            is_over.set()
            await asyncio.gather(*tasks)
            return await queues[0].read(lambda queue: dict(queue.waiting))

    try:
        for address in addresses:
            start(address)
        stored = asyncio.run(run())
    finally:
        for host in hosts.values():
            host.kill()
            host.wait()

    assert {number: item for item, number in numbers.items()} == stored
    assert len(numbers) == len(stored)
