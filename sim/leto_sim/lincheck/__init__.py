"""A linearizability checker for histories of concurrent operations.

The package is independent of the rest of Leto. Its modules, in reading order:

- `model`: operations, and the interface of a sequential model.
- `search`: the checker. `known_order` speeds it up if the order of the writes is known.
- `register`, `strings`, `objects`: the built-in models. `plain` makes one of an ordinary class, and
  `values` compares its results.
- `witness`: shrinks and displays a violation.
- `append`: a separate checker for list-append transactions.
- `history`: the native file format. `events`, `edn` and `csv_history` read other formats, and
  `files` detects the format.
"""

from leto_sim.lincheck.files import HistoryFile, read_file
from leto_sim.lincheck.history import HistoryError, read_history, write_history
from leto_sim.lincheck.model import IMPOSSIBLE, Impossible, Model, Operation, Verdict
from leto_sim.lincheck.register import CompareAndSet, Read, Register, RegisterDialect, WriteValue
from leto_sim.lincheck.search import Finding, check_history
from leto_sim.lincheck.strings import ErrorReply, KeyCommand, KeyDialect, SetOption, StringKey, Verb
from leto_sim.lincheck.witness import Witness, find_witness, timeline

__all__ = [
    "IMPOSSIBLE",
    "CompareAndSet",
    "ErrorReply",
    "Finding",
    "HistoryError",
    "HistoryFile",
    "Impossible",
    "KeyCommand",
    "KeyDialect",
    "Model",
    "Operation",
    "Read",
    "Register",
    "RegisterDialect",
    "SetOption",
    "StringKey",
    "Verb",
    "Verdict",
    "Witness",
    "WriteValue",
    "check_history",
    "find_witness",
    "read_file",
    "read_history",
    "timeline",
    "write_history",
]
