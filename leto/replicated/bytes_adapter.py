"""A program's `Machine` in the shape of a machine of bytes.

Responsible for that shape: the simulator, and drivers of one's own, know no other. A command is a call
(`encode_call`), a result its answer (`answer_of`).
"""

from collections.abc import Iterable
from struct import Struct
from typing import Final

from leto.replicated.calls import CommandTable
from leto.replicated.changes import ReadOnly
from leto.replicated.machine import Machine, context_of
from leto.replicated.state import StateReader, encode_lines, freeze

_SIZE: Final = Struct(">I")


class BytesAdapter:
    """A `StateMachine` of a `Machine`, which is changed through it alone from now on."""

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.commands = CommandTable(machine)
        context_of(machine).undo_log.commit()

    def apply(self, command: bytes) -> bytes:
        """Do a call; its answer.

        Raises:
            ReadOnly: the program is wrong: the command changes what is not a field.
        """
        return self.commands.perform(command, ReadOnly)

    def snapshot(self) -> bytes:
        """All its fields."""
        return b"".join([_SIZE.pack(len(line)) + line for line in self.snapshot_lines()])

    def snapshot_lines(self) -> Iterable[bytes]:
        """What a snapshot consists of."""
        return encode_lines(freeze(self.machine))

    def restore(self, content: bytes) -> None:
        """Have its fields hold what a snapshot said."""
        reader = StateReader(self.machine)
        at = 0
        while at < len(content):
            (size,) = _SIZE.unpack_from(content, at)
            at += _SIZE.size + size
            reader.read(content[at - size : at])
        reader.finish()
