"""Damage to data that is already durable: bit rot, misdirected writes, and lost files."""

from random import Random

import attrs

from leto.wal import Delete, Truncate, WriteAt
from leto_sim.systems.servers.disk import SimulatedDirectory


@attrs.frozen
class Damage:
    """The bytes of a file, up to `end`, that no longer hold what was written."""

    file: str
    end: int
    description: str
    is_one_bit: bool = False


def damage_a_file(directory: SimulatedDirectory, rng: Random) -> Damage | None:
    """Damage one random file. Return None if all files are empty.

    The last two files, which are the newest, are chosen more often. A `stray` block is a
    misdirected write: a copy of a block from elsewhere.
    """
    names = [file.name for file in directory.listing() if file.size_bytes]
    if not names:
        return None
    name = rng.choice((rng.choice(names), rng.choice(names[-2:])))
    content, block_bytes = directory.read(name), rng.choice((16, 64, 512))
    offset = rng.randrange(max(1, len(content.rstrip(b"\0"))))
    start = offset - offset % block_bytes
    size_bytes = min(block_bytes, len(content) - start)
    match rng.choice(("flip", "flip", "flip", "zeros", "stray", "truncate", "delete")):
        case "flip":
            directory.perform(WriteAt(name, offset, flip_bit(content[offset : offset + 1], rng)))
            return Damage(
                name, offset + 1, f"a bit flips in {name} at offset {offset}", is_one_bit=True
            )
        case "zeros":
            directory.perform(WriteAt(name, start, bytes(size_bytes)))
            return Damage(
                name,
                start + size_bytes,
                f"{name} has {size_bytes} zero bytes written at offset {start}",
            )
        case "stray":
            source = directory.read(rng.choice(names))
            source_start = rng.randrange(0, len(source), block_bytes)
            directory.perform(WriteAt(name, start, source[source_start:][:size_bytes]))
            return Damage(
                name,
                start + size_bytes,
                f"{name} is overwritten with a stray block at offset {start}",
            )
        case "truncate":
            directory.perform(Truncate(name, size := rng.choice((0, offset))))
            return Damage(name, len(content), f"{name} is truncated to {size} bytes")
        case _:
            directory.perform(Delete(name))
            return Damage(name, len(content), f"{name} is deleted")


def flip_bit(data: bytes, rng: Random) -> bytes:
    """Return a copy of non-empty `data` with one bit inverted."""
    flipped = bytearray(data)
    flipped[rng.randrange(len(data))] ^= 1 << rng.randrange(8)
    return bytes(flipped)
