"""What is under test, and what uses it: all that a run is besides its scenario, which is data."""

from collections.abc import Callable

import attrs

from leto.machine import StateMachine
from leto_sim.invariants import Invariant, Strike
from leto_sim.workloads import Registers, RegisterWorkload, Workload


@attrs.frozen(kw_only=True)
class Parts:
    """A machine for each life of each node, its clients, and whatever else a user brings."""

    machine: Callable[[], StateMachine] = Registers
    workload: Workload = attrs.field(factory=RegisterWorkload)
    invariants: tuple[Invariant, ...] = ()
    faults: tuple[Strike, ...] = ()  # besides those of the scenario's plan
    compares_every_content: bool = False  # after each command, not only in snapshots

    @property
    def has_own_machine(self) -> bool:
        """Whether the machine is a user's."""
        return self.machine not in (Registers, keys_and_values, called_object)


def keys_and_values() -> StateMachine:
    """Stands for Leto's own commands on keys, which whole servers bring with them."""
    raise NotImplementedError("only whole servers have keys and values")


def called_object() -> StateMachine:
    """Stands for a replicated object whose commands programs call."""
    raise NotImplementedError("only whole servers replicate objects")


REGISTERS = Parts()
CALLED_OBJECT = Parts(machine=called_object)
KEYS_AND_VALUES = Parts(machine=keys_and_values)
"""Leto as it is: the clients speak the Redis protocol, and the workload is the scenario's."""
