"""What a run of the simulator ends with, whichever level it simulated."""

from collections.abc import Callable, Mapping
from traceback import extract_tb, walk_tb
from typing import TypeAlias

import attrs

from leto.raft.types import Micros


@attrs.frozen(kw_only=True)
class Evidence:
    """The part of what clients saw that shows a violation."""

    lines: tuple[str, ...] = ()  # for the eyes
    # Each one's client, when it was invoked as the history counts, and what was asked.
    operations: tuple[tuple[str, int, str], ...] = ()
    events: "tuple[TraceLine, ...]" = ()  # where the writes that it is about were asked for


class PropertyViolated(Exception):
    """Ends the run. `evidence`, which may take long, is asked in traced runs only."""

    def __init__(
        self,
        property_name: str,
        explanation: str,
        *,
        node: str | None = None,
        evidence: Callable[[], Evidence] = Evidence,
    ) -> None:
        super().__init__(f"{property_name}: {explanation}")
        self.property_name = property_name
        self.explanation = explanation
        self.node = node
        self.evidence = evidence


def describe_exception(mistake: Exception) -> str:
    """What was raised, where, and with which tuples, such as requests."""
    where = extract_tb(mistake.__traceback__)[-1]
    place = f"{where.name}, line {where.lineno} of {where.filename.rpartition('/')[2]}"
    told = str(mistake) or (where.line or "").strip()  # an assertion may say nothing
    *_, (frame, _) = walk_tb(mistake.__traceback__)
    held = [f"; {name}={one!r:.150}" for name, one in frame.f_locals.items() if type(one) is tuple]
    return f"{type(mistake).__name__}: {told} ({place}){''.join(held)}"


@attrs.frozen(kw_only=True)
class Violation:
    """Which property was violated, and where."""

    property_name: str
    explanation: str
    event: int  # the number of the event that revealed it; counts from 1
    time_us: Micros
    node: str | None = None  # the member's name, if it is one node's doing
    evidence: Evidence = Evidence()

    @classmethod
    def found(
        cls,
        fault: PropertyViolated,
        *,
        event: int,
        time_us: Micros,
        evidence: Evidence = Evidence(),
    ) -> "Violation":
        """The violation that a checker raised, when, and what shows it."""
        return cls(
            property_name=fault.property_name,
            explanation=fault.explanation,
            event=event,
            time_us=time_us,
            node=fault.node,
            evidence=evidence,
        )


@attrs.frozen(kw_only=True)
class TraceLine:
    """One event for the eyes: what happened, and how the nodes stood after it."""

    event: int
    time_us: Micros
    state_labels: tuple[tuple[str, str], ...]  # each node's name and state, such as ("id1", "L3")
    text: str
    steps: tuple[str, ...] = ()  # of the protocol, done at this event, and why


@attrs.frozen(kw_only=True)
class RunResult:
    """What happened in a run. `last_events` is empty unless the run was traced."""

    seed: int
    level: str
    events: int
    virtual_time_us: Micros
    elections: int  # leaders that were elected
    commits: int  # entries that were committed
    digest: str  # over every event in canonical form: equal digests, equal runs
    violation: Violation | None = None
    last_events: tuple[TraceLine, ...] = ()
    # How often which rare situation occurred (`leto_sim.checkers.coverage`).
    sometimes: Mapping[str, int] = attrs.field(factory=dict[str, int])
    # How often which command was done, alone, in MULTI or in a script, at the leader or a follower.
    commands: Mapping[str, int] = attrs.field(factory=dict[str, int], repr=False)

    def raise_if_violated(self) -> None:
        """Raises `SimulationFailed` if a property was violated."""
        if self.violation is not None:
            raise SimulationFailed(self)

    def as_json(self) -> "JsonObject":
        """The run's outcome as JSON-ready values: the stable part of the result."""
        counts = ("seed", "level", "events", "virtual_time_us", "elections", "commits", "digest")
        found = self.violation
        violation: JsonObject | None = (
            None
            if found is None
            else {
                "property": found.property_name,
                "explanation": found.explanation,
                "event": found.event,
                "time_us": found.time_us,
                "node": found.node,
            }
        )
        return {name: getattr(self, name) for name in counts} | {"violation": violation}


class SimulationFailed(AssertionError):
    """A run violated a property; `result` says all about it."""

    def __init__(self, result: RunResult) -> None:
        violation = result.violation
        assert violation is not None, "a run that failed violated something"
        super().__init__()
        self.result = result
        self.violation = violation
        self.set_message(violation, f"seed {result.seed}, event {violation.event}")

    def set_message(self, violation: Violation, where: str) -> None:
        """Says that in its message; `violation` may be that of a smaller run."""
        self.args = (f"{violation.property_name}: {violation.explanation} ({where})",)

    # Names from earlier releases.
    tell = set_message


JsonObject: TypeAlias = dict[str, "str | int | float | JsonObject | None"]
