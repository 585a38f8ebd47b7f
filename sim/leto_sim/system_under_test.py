"""What is under test, and what uses it: all that a run is besides its scenario, which is data."""

from collections.abc import Callable

import attrs

from leto.machine import StateMachine
from leto_sim.invariants import Invariant, ScheduledFault
from leto_sim.workloads import Registers, RegisterWorkload, Workload


@attrs.frozen(kw_only=True)
class SystemUnderTest:
    """A machine for each life of each node, its clients, and whatever else a user brings."""

    machine: Callable[[], StateMachine] = Registers
    workload: Workload = attrs.field(factory=RegisterWorkload)
    invariants: tuple[Invariant, ...] = ()
    faults: tuple[ScheduledFault, ...] = ()  # besides those of the scenario's plan
    compares_every_content: bool = False  # after each command, not only in snapshots

    @property
    def has_user_machine(self) -> bool:
        """Whether the machine is a user's."""
        return self.machine not in (Registers, keys_and_values, replicated_object)


def keys_and_values() -> StateMachine:
    """Stands for Leto's own commands on keys, which whole servers bring with them."""
    raise NotImplementedError("only whole servers have keys and values")


def replicated_object() -> StateMachine:
    """Stands for a replicated object whose commands programs call."""
    raise NotImplementedError("only whole servers replicate objects")


REGISTERS = SystemUnderTest()
REPLICATED_OBJECT = SystemUnderTest(machine=replicated_object)
KEYS_AND_VALUES = SystemUnderTest(machine=keys_and_values)
"""Leto as it is: the clients speak the Redis protocol, and the workload is the scenario's."""
