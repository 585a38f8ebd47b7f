"""Trace records: one for each step of the protocol, for logging and debugging.

A `Node` created with `traced=True` returns them in `Trace` actions. The format is stable: records
and fields are added, but never removed or renamed. Each record's docstring is also its row in
`docs/reference/trace-records.md`. Fields that hold node ids have the type `NodeId`, so that a
formatter can show names instead.

The records are defined by subject in `elections`, `log`, `reads`, `snapshots` and `cluster`.
`reasons` has the reasons that they cite, `record` has their union, and `rendering` converts them to
text and JSON values.
"""

from leto.raft.traces.reasons import Reason
from leto.raft.traces.record import Record
from leto.raft.traces.rendering import NameOf, Value, describe, fields_of, step_of

__all__ = ["NameOf", "Reason", "Record", "Value", "describe", "fields_of", "step_of"]
