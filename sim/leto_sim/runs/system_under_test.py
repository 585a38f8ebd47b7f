"""The code that a run tests. Together with a scenario, which is data, it defines the run."""

import attrs

from leto.machine import StateMachine
from leto_sim.checkers.state_machine import BYTES, Notation
from leto_sim.reports.notation import MachineNotation
from leto_sim.runs.invariants import Invariant, ScheduledFault
from leto_sim.workloads import Registers, RegisterWorkload, Workload
from leto_sim.workloads.classes import AnyFactory, Outcomes, as_state_machine
from leto_sim.workloads.tally import Tally


@attrs.frozen(kw_only=True)
class SystemUnderTest:
    """A state machine factory, with its workload, and the user's invariants and faults.

    Each start of a node creates a new state machine.
    """

    machine: AnyFactory = Registers
    workload: Workload = attrs.field(factory=RegisterWorkload)
    invariants: tuple[Invariant, ...] = ()
    faults: tuple[ScheduledFault, ...] = ()  # in addition to the scenario's plan
    compares_every_content: bool = False  # compare after each command, not only at snapshots
    advances_time: bool = False  # whether clients stamp the workload's calls with the virtual time
    tally: Tally | None = attrs.field(default=None, eq=False, repr=False)  # of generated calls
    _outcomes: Outcomes = attrs.field(factory=dict, init=False, eq=False, repr=False)

    def new_machine(self) -> StateMachine:
        """Create a state machine, in an adapter if it is a class with `@command`."""
        return as_state_machine(self.machine(), self._outcomes, self.tally)

    @property
    def notation(self) -> Notation:
        """A notation for the commands and states of the machine."""
        return MachineNotation(self.new_machine) if self.has_user_machine else BYTES

    @property
    def has_user_machine(self) -> bool:
        """True if the state machine is not one of Leto's built-in ones."""
        return self.machine not in (Registers, keys_and_values, replicated_object)


def keys_and_values() -> StateMachine:
    """Stand in for the server's built-in key-value store. This marker must not be called."""
    raise NotImplementedError("the key-value store needs the server level")


def replicated_object() -> StateMachine:
    """Stand in for a replicated object that programs call. This marker must not be called."""
    raise NotImplementedError("replicated objects need the server level")


REGISTERS = SystemUnderTest()
REPLICATED_OBJECT = SystemUnderTest(machine=replicated_object)
KEYS_AND_VALUES = SystemUnderTest(machine=keys_and_values)
"""The standard server: clients speak the Redis protocol, and the scenario defines the workload."""
