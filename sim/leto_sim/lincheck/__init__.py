"""Linearizability: whether a history of concurrent operations has an order that explains it.

A library of its own; nothing in it knows Leto. Reading order: `model` (what an operation is),
`search` (the checker), `register` and `strings` (the objects), `witness` (a violation, small and
readable), `history` (our own format), `events`, `edn` and `csv_history` (those of others), `files`.
"""

from leto_sim.lincheck.files import HistoryFile, read_file
from leto_sim.lincheck.history import HistoryError, read_history, write_history
from leto_sim.lincheck.model import IMPOSSIBLE, Found, Impossible, Model, Operation, Verdict
from leto_sim.lincheck.register import CompareAndSet, Read, Register, RegisterDialect, WriteValue
from leto_sim.lincheck.search import Finding, check_history
from leto_sim.lincheck.strings import ErrorReply, KeyCommand, KeyDialect, SetOption, StringKey, Verb
from leto_sim.lincheck.witness import Witness, find_witness, timeline

__all__ = [
    "IMPOSSIBLE",
    "CompareAndSet",
    "ErrorReply",
    "Finding",
    "Found",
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
