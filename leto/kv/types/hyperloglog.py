"""HyperLogLog: about how many different elements there were, in 12 KB at most.

Responsible for PFADD, PFCOUNT and PFMERGE, and for the string that such a counter is: Redis's, so that
either reads the other's and estimates the same number.

Each element is hashed; 14 bits of the hash choose a register, which keeps the greatest rank that it has
seen: how many bits follow up to the first 1. The number of elements follows from the ranks (Ertl, *New
cardinality estimation algorithms for HyperLogLog sketches*, 2017).

    header   4 bytes  "HYLL"
             1        0: dense, 1: sparse
             3        0
             8        Redis's last estimate; the highest bit says that it is none any more
    dense    12288    the registers, six bits each, from the lowest bit of each byte on
    sparse            runs of registers: 00nnnnnn and 01nnnnnn nnnnnnnn are n + 1 zeros,
                      1vvvvvnn is n + 1 times v + 1
"""

import math
import struct
from collections.abc import Iterator
from typing import Final, TypeAlias, TypeGuard

from leto.kv import errors
from leto.kv.commands.table import CommandGroup
from leto.kv.errors import CommandError
from leto.kv.storage.keyspace import Keyspace
from leto.resp import OK, Reply, Request
from leto.steps import Incremental, Steps, start_steps

command = CommandGroup("hyperloglog")

_REGISTERS: Final = 2**14
_INDEX_BITS: Final = 14
_RANK_MAX: Final = 64 - _INDEX_BITS + 1

_MAGIC: Final = b"HYLL"
_HEADER_BYTES: Final = 16
_DENSE_HEADER: Final = _MAGIC + bytes(11) + b"\x80"
_SPARSE_HEADER: Final = _MAGIC + b"\1" + bytes(10) + b"\x80"
_DENSE_BYTES: Final = _HEADER_BYTES + _REGISTERS * 6 // 8
_SPARSE_BYTES_MAX: Final = 1_000  # Redis's 3,000 would take a millisecond to change
_SPARSE_RANK_MAX: Final = 32
_MERGED_PER_STEP: Final = 50  # about 3 ms

_Ranks: TypeAlias = dict[int, int]
"""By register, those above 0."""


@command(
    "PFADD key [element ...]", "write denyoom fast; insert; 2.8.9", "Add elements to HyperLogLogs"
)
def pfadd(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    key = arguments[1]
    value = keyspace.get_string(key)
    seen = [_register_and_rank(element) for element in arguments[2:]]
    if _is_dense(value):
        changed = _update_dense(value, seen)
    else:
        ranks = _decode_sparse(value)
        changed = _update_sparse(ranks, seen) or (_encode({}) if value is None else None)
    if changed is None:
        return 0
    keyspace.replace(key, changed)
    return 1


@command("PFCOUNT key ...", "readonly; RW access; 2.8.9", "Estimate how many elements were added")
def pfcount(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    if len(arguments) > _MERGED_PER_STEP:
        keyspace = keyspace.view()

    def count() -> Steps[Reply]:
        return _estimate((yield from _merge(keyspace, arguments[1:])))

    return start_steps(count())


@command(
    "PFMERGE destination [key ...]",
    "write denyoom; access insert, RO access; 2.8.9",
    "Merge HyperLogLogs into one key",
)
def pfmerge(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    def merge() -> Steps[Reply]:
        registers = yield from _merge(keyspace, arguments[1:])
        ranks = {index: rank for index, rank in enumerate(registers) if rank}
        keyspace.replace(arguments[1], _encode(ranks))
        return OK

    return start_steps(merge())


def _merge(keyspace: Keyspace, keys: Request) -> Steps[bytearray]:
    merged = bytearray(_REGISTERS)
    keyspace.charge_work(_REGISTERS * len(keys))
    for number, key in enumerate(keys):
        if number and number % _MERGED_PER_STEP == 0:
            yield
        registers = _decode_registers(keyspace.get_string(key))
        merged = _max_registers(merged, registers) if len(keys) > 1 else registers
    return merged


def _max_registers(some: bytearray, others: bytearray) -> bytearray:
    """Take the higher one of each two registers: all at once, as digits of large numbers."""
    first, second = int.from_bytes(some, "little"), int.from_bytes(others, "little")
    is_first = (first | _TOP_BITS) - second & _TOP_BITS  # no digit borrows from the next
    mask = is_first - (is_first >> 7) | is_first
    return bytearray((second ^ (first ^ second) & mask).to_bytes(_REGISTERS, "little"))


_TOP_BITS: Final = int.from_bytes(b"\x80" * _REGISTERS, "little")
# What a byte adds to a register if it is shifted right by so much, or left.
_SHIFT_TABLES: Final = {
    shift: bytes([(byte >> shift if shift >= 0 else byte << -shift) & 63 for byte in range(256)])
    for shift in (0, 2, 4, 6, -2, -4)
}


# The string.


def _is_dense(value: bytes | None) -> TypeGuard[bytes]:
    return value is not None and value[:5] == _DENSE_HEADER[:5] and len(value) == _DENSE_BYTES


def _decode_registers(value: bytes | None) -> bytearray:
    """Return the registers, a byte each."""
    if _is_dense(value):
        # Three bytes have four registers.
        a, b, c = [value[_HEADER_BYTES + at :: 3] for at in range(3)]
        dense = bytearray(_REGISTERS)
        dense[0::4] = a.translate(_SHIFT_TABLES[0])
        dense[1::4] = _bitwise_or(a.translate(_SHIFT_TABLES[6]), b.translate(_SHIFT_TABLES[-2]))
        dense[2::4] = _bitwise_or(b.translate(_SHIFT_TABLES[4]), c.translate(_SHIFT_TABLES[-4]))
        dense[3::4] = c.translate(_SHIFT_TABLES[2])
        return dense
    ranks = _decode_sparse(value)
    registers = bytearray(_REGISTERS)
    for index, rank in ranks.items():
        registers[index] = rank
    return registers


def _bitwise_or(low: bytes, high: bytes) -> bytes:
    joined = int.from_bytes(low, "little") | int.from_bytes(high, "little")
    return joined.to_bytes(len(low), "little")


def _decode_sparse(value: bytes | None) -> _Ranks:
    if value is None:
        return {}
    if value[:5] != _SPARSE_HEADER[:5] or len(value) < _HEADER_BYTES:
        raise CommandError(errors.NOT_A_HYPERLOGLOG)
    ranks: _Ranks = {}
    index = 0
    runs = iter(value[_HEADER_BYTES:])
    for byte in runs:
        if byte & 0x80:
            for _ in range((byte & 3) + 1):
                ranks[index] = (byte >> 2 & 31) + 1
                index += 1
        elif byte & 0x40:
            index += ((byte & 63) << 8 | next(runs, 0)) + 1
        else:
            index += byte + 1
        if index > _REGISTERS:
            break
    if index != _REGISTERS:
        raise CommandError(errors.CORRUPT_HYPERLOGLOG)
    return ranks


def _encode(ranks: _Ranks) -> bytes:
    """Return the string for these registers: a dense one if the other would be long."""
    if 2 * len(ranks) < _SPARSE_BYTES_MAX and max(ranks.values(), default=0) <= _SPARSE_RANK_MAX:
        sparse = _SPARSE_HEADER + b"".join(_encode_sparse_runs(ranks))
        if len(sparse) <= _SPARSE_BYTES_MAX:
            return sparse
    registers = [ranks.get(index, 0) for index in range(_REGISTERS)]
    groups = zip(*[iter(registers)] * 4, strict=True)
    words = [a | b << 6 | c << 12 | d << 18 for a, b, c, d in groups]
    return _DENSE_HEADER + b"".join([word.to_bytes(3, "little") for word in words])


def _encode_sparse_runs(ranks: _Ranks) -> Iterator[bytes]:
    at = 0
    for index in (*sorted(ranks), _REGISTERS):
        zeros = index - at - 1  # and one more, as in each run
        if zeros >= 0:
            yield bytes((zeros,)) if zeros < 0x40 else (0x4000 | zeros).to_bytes(2, "big")  # noqa: PLR2004 - six bits
        if index < _REGISTERS:
            yield bytes((0x80 | ranks[index] - 1 << 2,))
        at = index + 1


def _update_sparse(ranks: _Ranks, seen: list[tuple[int, int]]) -> bytes | None:
    """Return the string for registers that have seen more; None if all were as high."""
    is_higher = False
    for index, rank in seen:
        if rank > ranks.get(index, 0):
            ranks[index] = rank
            is_higher = True
    return _encode(ranks) if is_higher else None


def _update_dense(value: bytes, seen: list[tuple[int, int]]) -> bytes | None:
    """Raise registers inside a dense string: decoding all would take a hundred times as long."""
    data: bytearray | None = None
    for index, rank in seen:
        at, shift = divmod(index * 6, 8)
        at += _HEADER_BYTES
        pair = int.from_bytes((data or value)[at : at + 2], "little")
        if pair >> shift & 63 < rank:
            data = data or bytearray(_DENSE_HEADER + value[_HEADER_BYTES:])
            raised = pair & ~(63 << shift) | rank << shift
            data[at : at + 2] = raised.to_bytes(2, "little")[: len(data) - at]
    return None if data is None else bytes(data)


# The mathematics.

_MASK: Final = 2**64 - 1
_SEED: Final = 0xADC83B19
_FACTOR: Final = 0xC6A4A7935BD1E995
_ALPHA: Final = 0.5 / math.log(2)


def _register_and_rank(element: bytes) -> tuple[int, int]:
    """Return which register an element belongs to, and its rank there."""
    hashed = _murmur_hash_64a(element)
    rest = hashed >> _INDEX_BITS | 1 << _RANK_MAX - 1
    return hashed % _REGISTERS, (rest & -rest).bit_length()


def _murmur_hash_64a(text: bytes) -> int:
    """MurmurHash64A, by Austin Appleby."""
    hashed = _SEED ^ len(text) * _FACTOR & _MASK
    whole = len(text) // 8
    for (word,) in struct.iter_unpack("<Q", text[: whole * 8]):
        mixed = word * _FACTOR & _MASK
        mixed = (mixed ^ mixed >> 47) * _FACTOR & _MASK
        hashed = (hashed ^ mixed) * _FACTOR & _MASK
    if len(text) % 8:
        hashed = (hashed ^ int.from_bytes(text[whole * 8 :], "little")) * _FACTOR & _MASK
    hashed = (hashed ^ hashed >> 47) * _FACTOR & _MASK
    return hashed ^ hashed >> 47


def _estimate(registers: bytearray) -> int:
    """Estimate how many elements there were (Ertl's algorithm 6)."""
    counts = [registers.count(rank) for rank in range(_RANK_MAX + 1)]
    total = _REGISTERS * _tau(1 - counts[-1] / _REGISTERS)
    for count in reversed(counts[1:-1]):
        total = (total + count) / 2
    total += _REGISTERS * _sigma(counts[0] / _REGISTERS)
    return math.floor(_ALPHA * _REGISTERS * _REGISTERS / total + 0.5)


def _sigma(share: float) -> float:
    """Correct for registers that no element has reached."""
    if share == 1:
        return math.inf
    before, total, factor = -1.0, share, 1.0
    while total != before:
        share *= share
        before = total
        total += share * factor
        factor *= 2
    return total


def _tau(share: float) -> float:
    """Correct for registers that can rise no higher."""
    if share in {0.0, 1.0}:
        return 0.0
    before, total, factor = -1.0, 1 - share, 1.0
    while total != before:
        share = math.sqrt(share)
        before = total
        factor /= 2
        total -= (1 - share) ** 2 * factor
    return total / 3
