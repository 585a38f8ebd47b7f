"""The state machines of a simulated cluster in which every other node runs the earlier version.

The simulator compares the bytes of results and snapshots. So all nodes write their snapshots with
the types of the new version, and a result whose type was edited is left out, as on real nodes.
"""

from collections.abc import Iterable
from itertools import cycle

from leto.replicated import Machine
from leto.replicated.call_format import command_name_of, outcome_without_own_names, schema_prefix
from leto.replicated.described_calls import DescribedCommandTable
from leto.replicated.machine import context_of
from leto.replicated.state import StateReader, encode_lines, freeze
from leto_sim.api.machine_check.classes import ClassFactory, Factory
from leto_sim.api.machine_check.log_time import LogTime, TimedAdapter


def alternating_versions(earlier: ClassFactory, newer: ClassFactory, seed: int) -> Factory:
    """Return a factory that alternates between the versions. Both take the earlier one's calls."""
    is_new = cycle((False, True))
    return lambda: _MixedVersionMachine(earlier(), newer(), seed, is_new=next(is_new))


class _MixedVersionMachine(TimedAdapter):
    """A machine of one version. An object of the other version serves to translate its fields."""

    def __init__(self, old: Machine, new: Machine, seed: int, *, is_new: bool) -> None:
        super().__init__(new if is_new else old, LogTime(seed))
        self._has_effects = False  # the cluster switches only when no earlier version is left
        self._old, self._new = old, new
        tables = [DescribedCommandTable(machine, lambda: None) for machine in (old, new)]
        self._old_schemas, self._new_schemas = (table.schemas for table in tables)
        self.commands, self._own_schemas = tables[is_new], tables[is_new].schemas
        self._new_schemas.add(self._old_schemas.own)
        context_of(self.machine).version = self._old_schemas.own.version
        self._translate_fields()  # the cluster has started with the earlier version

    def _translate_fields(self) -> None:
        lines = encode_lines(freeze(self._old), self._old_schemas.own)
        StateReader(self._new, self._new_schemas).read_all(lines)

    def apply(self, command: bytes) -> bytes:
        writer = self._old_schemas.own
        response = super().apply(schema_prefix(writer) + command)
        translator = self._new_schemas.translator(writer.id)
        is_compared = translator.has_same_result(command_name_of(command))
        if is_compared or self.commands.is_failure(response):
            return outcome_without_own_names(response)
        return b"[null]"

    def _field_lines(self) -> Iterable[bytes]:
        if self.machine is self._old:
            self._translate_fields()
        return encode_lines(freeze(self._new))

    def _restore_fields(self, lines: Iterable[bytes]) -> None:
        header = encode_lines([], self._new_schemas.own)
        StateReader(self.machine, self._own_schemas).read_all([*header, *lines])
