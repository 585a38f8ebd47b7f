"""Clusters that are about to split, and clusters that have split."""

import attrs
import pytest

from leto.resp import OK, ErrorReply, Verbatim
from leto.server.settings import WriteMode


@attrs.define
class Cluster:
    """`old` are the voters id1 to id3; `new` are id4 to id6, which get the slots from 8192 on.

    The keys `b` (slot 3300) and `c` (7365) stay. The keys `d` (11298) and `a` (15495) move.
    """

    world: object
    old: list
    new: list

    @property
    def leader(self):
        return self.world.leader(self.old)

    @property
    def new_leader(self):
        return self.world.leader(self.new)

    def execute(self, machine, command):
        return self.world.client(machine).execute(command)

    def info(self, machine, section="groups"):
        reply = self.execute(machine, f"INFO {section}")
        text = (reply.text if isinstance(reply, Verbatim) else reply).decode()
        return dict(line.split(":", 1) for line in text.splitlines() if ":" in line)

    def warnings(self, machine):
        health = self.info(machine, "health")
        warnings = [
            text for name, text in health.items() if name.startswith(("problem", "warning"))
        ]
        about_settings = ("runs without -join", "anyone who can reach")
        return " | ".join(text for text in warnings if not any(p in text for p in about_settings))

    def roles(self, machine):
        return {member.name: member.role.value for member in machine.raft.configuration.members}

    def order(self):
        """Send the order, and let no time pass."""
        operator = self.world.client(self.leader)
        operator.send("RAFT SPLIT 8192 id4 id5 id6")
        return operator

    def divide(self):
        assert OK == self.execute(self.leader, "RAFT SPLIT 8192 id4 id5 id6")
        self.settle()

    def settle(self):
        """Wait until the split has ended in both shards."""

        def has_ended(machine):
            info = self.info(machine)
            return (info["groups"], info["division_waits_for"], info["swept_percent"]) == (
                "2",
                "",
                "100",
            )

        self.world.run_until(lambda: has_ended(self.leader) and has_ended(self.new_leader))
        self.world.run(1_100)  # each node has asked the other group since

    def moved_to(self, machine, slot):
        return ErrorReply(f"MOVED {slot} 127.0.0.1:{machine.settings.listen_address.port}")


@pytest.fixture
def with_learners(world):
    """Makes a cluster of three voters and three learners, with these settings."""

    def make(writes=WriteMode.MOVED, **settings):
        machines = world.cluster(6, writes=writes, **settings)
        cluster = Cluster(world, machines[:3], machines[3:])
        operator = world.client(machines[0])
        for machine in cluster.new:
            assert OK == operator.execute(f"RAFT ROLE {machine.name} LEARNER")
        assert OK == operator.execute("MSET a moves b stays")
        world.run(100)
        return cluster

    return make


@pytest.fixture
def undivided(with_learners):
    return with_learners()


@pytest.fixture
def divided(undivided):
    undivided.divide()
    return undivided
