"""Geohash encoding of positions as sorted set scores, distances, and the cells to search.

A score interleaves 26 bits of longitude with 26 bits of latitude. The positions in one grid cell
share a prefix, so their scores form a contiguous range.

All nodes must compute stored distances identically, to the last bit, but trigonometric functions
differ between C libraries. This module therefore builds its own from basic arithmetic and square
roots, which give the same result everywhere.
"""

import math
from collections.abc import Iterator
from typing import Final, TypeAlias

Position: TypeAlias = tuple[float, float]
"""A longitude and a latitude, in degrees."""

LONGITUDE_MAX: Final = 180.0
LATITUDE_MAX: Final = 85.05112878  # the limit of the square Web Mercator map
EARTH_RADIUS_M: Final = 6_372_797.560856  # the value that Redis uses

_COORDINATE_BITS: Final = 26  # for each coordinate
_CELLS_MAX: Final = 4  # the maximum width and height of a search, in cells
_MARGIN: Final = 1e-6  # in degrees; larger than any rounding error
_ALPHABET: Final = b"0123456789bcdefghjkmnpqrstuvwxyz"
_GEOHASH_LETTERS: Final = 10  # five bits each
_UINT64_LIMIT: Final = 1 << 64


def encode_position(position: Position, latitude_max: float = LATITUDE_MAX) -> int:
    """Return the 52-bit geohash score of a position."""
    longitude, latitude = position
    column = int((longitude + LONGITUDE_MAX) / (2 * LONGITUDE_MAX) * (1 << _COORDINATE_BITS))
    row = int((latitude + latitude_max) / (2 * latitude_max) * (1 << _COORDINATE_BITS))
    return _interleave_bits(column, row)


def _interleave_bits(column: int, row: int) -> int:
    """Interleave the bits of two numbers, with those of `column` in the higher positions.

    Parsing a binary string in base 4 inserts a zero between its bits.
    """
    return 2 * int(f"{column:b}", 4) + int(f"{row:b}", 4)


def decode_position(score: float) -> Position:
    """Return the center of the grid cell that a score identifies.

    The score's bits alternate between the longitude and the latitude.
    """
    # Convert a score that is not a geohash, such as infinity, to 64 bits as Redis does.
    number = 0 if score >= _UINT64_LIMIT else int(max(score, -_UINT64_LIMIT // 2)) % _UINT64_LIMIT
    bits = f"{number:064b}"
    return _cell_center(bits[::2], LONGITUDE_MAX), _cell_center(bits[1::2], LATITUDE_MAX)


def _cell_center(bits: str, limit: float) -> float:
    """Return the center coordinate of a cell on an axis from `-limit` to `limit`.

    `bits` is the index of the cell as a binary string.
    """
    cell_index = int(bits, 2)
    low = -limit + cell_index / (1 << _COORDINATE_BITS) * (2 * limit)
    high = -limit + (cell_index + 1) / (1 << _COORDINATE_BITS) * (2 * limit)
    return max(-limit, min((low + high) / 2, limit))


def format_geohash(score: float) -> bytes:
    """Return the standard 11-character geohash of a score.

    The position is encoded again, because standard geohashes cover latitudes up to 90 degrees. Each
    letter holds five bits. The 52 bits fill only ten letters, so the last is "0", as in Redis.
    """
    bits = encode_position(decode_position(score), latitude_max=90.0)
    letters = [
        bits >> 2 * _COORDINATE_BITS - 5 * letter_number & 31
        for letter_number in range(1, _GEOHASH_LETTERS + 1)
    ]
    return bytes([_ALPHABET[letter] for letter in letters]) + b"0"


_SINE_DIVISORS: Final = [2 * k * (2 * k + 1) for k in range(11, 0, -1)]
_SMALL_SINE: Final = 0.2  # up to this sine, the terms below are enough for full precision
_ARCSINE_FACTORS: Final = [(2 * k - 1) ** 2 / (2 * k * (2 * k + 1)) for k in range(12, 0, -1)]


def sine(angle: float) -> float:
    """Return the sine of an angle from 0 to pi, computed deterministically by a power series."""
    angle = min(angle, math.pi - angle)
    square, total = angle * angle, 1.0
    for divisor in _SINE_DIVISORS:
        total = 1.0 - square * total / divisor
    return angle * total


def arcsine(sine: float) -> float:
    """Return the arcsine of a value from 0 to 1, computed deterministically by a power series."""
    scale = 1.0
    while sine > _SMALL_SINE:  # halve the angle until the series converges quickly
        sine /= math.sqrt(2.0 + 2.0 * math.sqrt(1.0 - sine * sine))
        scale *= 2.0
    square, total = sine * sine, 1.0
    for factor in _ARCSINE_FACTORS:
        total = 1.0 + square * total * factor
    return scale * sine * total


def _cosine_of(latitude: float) -> float:
    """Return the cosine of a latitude in degrees."""
    return sine(math.pi / 2 - math.radians(abs(latitude)))


def distance_m(position: Position, other: Position) -> float:
    """Return the great-circle distance between two positions in metres (haversine formula)."""
    (longitude, latitude), (other_longitude, other_latitude) = position, other
    # Keep Redis's order of operations, because rounding is visible in the scores of STOREDIST.
    east_sine = sine(abs(math.radians(other_longitude) - math.radians(longitude)) / 2)
    north_angle = abs(math.radians(other_latitude) - math.radians(latitude))
    if not east_sine:
        return EARTH_RADIUS_M * north_angle
    north_sine = sine(north_angle / 2)
    haversine = (
        north_sine * north_sine
        + _cosine_of(latitude) * _cosine_of(other_latitude) * east_sine * east_sine
    )
    return 2 * EARTH_RADIUS_M * arcsine(min(math.sqrt(haversine), 1.0))


def redis_search_cells(
    center: Position, east_m: float, north_m: float, radius_m: float
) -> list[tuple[int, int]] | None:
    """Return the half-open score ranges of the cells that Redis searches, in Redis's order.

    That order determines the order of unsorted results. Redis picks a cell size from the radius,
    and searches the center's cell and those of its eight neighbours that the area touches. `east_m`
    and `north_m` are half the area's width and height, and `radius_m` is the distance to its
    farthest point.

    Return None if the area crosses a pole or the 180th meridian, where Redis would miss positions.
    """
    longitude, latitude = center
    north_degrees = math.degrees(north_m / EARTH_RADIUS_M)
    if abs(latitude) + north_degrees >= 90.0:  # noqa: PLR2004 - the pole
        return None
    east_degrees = math.degrees(east_m / EARTH_RADIUS_M / _cosine_of(abs(latitude) + north_degrees))
    if abs(longitude) + east_degrees > LONGITUDE_MAX:
        return None
    precision_bits = _COORDINATE_BITS + 2
    if radius_m:
        precision_bits = 1
        while radius_m < _MERCATOR_MAX_M:
            radius_m *= 2
            precision_bits += 1
    precision_bits -= 2 + (abs(latitude) > 66) + (abs(latitude) > 80)  # noqa: PLR2004 - Redis uses larger cells near the poles
    precision_bits = min(max(precision_bits, 1), _COORDINATE_BITS)
    edges = (
        (longitude - east_degrees, longitude + east_degrees),
        (latitude - north_degrees, latitude + north_degrees),
    )
    coverage = _neighbor_coverage(center, edges, precision_bits)
    # The area extends beyond the neighbours, so use larger cells.
    if precision_bits > 1 and any(is_exceeded for _, _, _, is_exceeded in coverage):
        precision_bits -= 1
        coverage = _neighbor_coverage(center, edges, precision_bits)
    (column, left, right, _), (row, below, above, _) = coverage
    if precision_bits == 1:
        left = right = below = above = True
    cells: list[int] = []
    for column_offset, row_offset in _NEIGHBORS:
        is_needed = (left, True, right)[column_offset + 1] and (below, True, above)[row_offset + 1]
        if is_needed:
            cells.append(
                _interleave_bits(
                    (column + column_offset) % (1 << precision_bits),
                    (row + row_offset) % (1 << precision_bits),
                )
            )
    shift = 2 * (_COORDINATE_BITS - precision_bits)
    return [(cell << shift, cell + 1 << shift) for cell in dict.fromkeys(cells)]


# Half of the earth's circumference in Redis's Mercator projection.
_MERCATOR_MAX_M: Final = 20_037_726.37
# The (east, north) offsets of the center's cell and its eight neighbours, in Redis's order.
_NEIGHBORS: Final = ((0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1))


def _neighbor_coverage(
    center: Position, edges: tuple[tuple[float, float], tuple[float, float]], precision_bits: int
) -> list[tuple[int, bool, bool, bool]]:
    """Return which neighbours of the center's cell a search area touches, on each axis.

    `edges` are the area's lowest and highest longitude and latitude. The result has one tuple for
    longitude and one for latitude: the index of the center's cell, whether the previous cell is
    needed, whether the next cell is needed, and whether the area extends beyond these two. Cell
    indices wrap around.
    """
    coverage: list[tuple[int, bool, bool, bool]] = []
    cell_count = 1 << precision_bits
    for coordinate, (low, high), limit in zip(
        center, edges, (LONGITUDE_MAX, LATITUDE_MAX), strict=True
    ):
        index, cell_size = (
            int((coordinate + limit) / (2 * limit) * cell_count),
            2 * limit / cell_count,
        )
        previous_index, next_index = (index - 1) % cell_count, (index + 1) % cell_count
        is_exceeded = (
            next_index * cell_size + cell_size - limit < high
            or previous_index * cell_size - limit > low
        )
        needs_previous, needs_next = (
            index * cell_size - limit >= low,
            index * cell_size + cell_size - limit <= high,
        )
        coverage.append((index, needs_previous, needs_next, is_exceeded))
    return coverage


def covering_cells(center: Position, east_m: float, north_m: float) -> Iterator[tuple[int, int]]:
    """Yield the half-open score ranges of cells that cover the area around `center`.

    The area extends `east_m` to the east and west, and `north_m` to the north and south. The
    center's cell comes first. Unlike `redis_search_cells`, this also works near the poles and
    across the 180th meridian.
    """
    longitude, latitude = center
    north_degrees = math.degrees(north_m / EARTH_RADIUS_M) + _MARGIN
    east_degrees = _longitude_span_degrees(east_m, abs(latitude) + north_degrees) + _MARGIN
    left, right = (
        (degrees + LONGITUDE_MAX) / (2 * LONGITUDE_MAX)
        for degrees in (longitude - east_degrees, longitude + east_degrees)
    )
    low, high = (
        min(max((degrees + LATITUDE_MAX) / (2 * LATITUDE_MAX), 0.0), 1.0)
        for degrees in (latitude - north_degrees, latitude + north_degrees)
    )
    precision_bits = _COORDINATE_BITS
    while (
        precision_bits > 1
        and max(right - left, high - low) * (1 << precision_bits) > _CELLS_MAX - 1
    ):
        precision_bits -= 1
    cell_count = 1 << precision_bits
    columns = range(math.floor(left * cell_count), math.floor(right * cell_count) + 1)
    wrapped_columns = [column % cell_count for column in columns]
    if columns[0] <= 0 or columns[-1] >= cell_count:
        # Longitude 180 has its own column, but is the same as -180.
        wrapped_columns.append(cell_count)
    center_column = math.floor((longitude + LONGITUDE_MAX) / (2 * LONGITUDE_MAX) * cell_count)
    center_row = int((latitude + LATITUDE_MAX) / (2 * LATITUDE_MAX) * cell_count)
    rows = range(int(low * cell_count), int(high * cell_count) + 1)
    for column in sorted(dict.fromkeys(wrapped_columns), key=lambda index: index != center_column):
        for row in sorted(rows, key=lambda index: index != center_row):
            cell = _interleave_bits(column, row)
            yield (
                cell << 2 * (_COORDINATE_BITS - precision_bits),
                cell + 1 << 2 * (_COORDINATE_BITS - precision_bits),
            )


def _longitude_span_degrees(east_m: float, latitude: float) -> float:
    """Return the most degrees of longitude that `east_m` can span at latitudes up to `latitude`."""
    if latitude >= 90.0 or east_m >= math.pi * EARTH_RADIUS_M:  # noqa: PLR2004 - the pole
        return LONGITUDE_MAX
    half_angle_sine = sine(east_m / EARTH_RADIUS_M / 2) / _cosine_of(latitude)
    return math.degrees(2 * arcsine(half_angle_sine)) if half_angle_sine < 1 else LONGITUDE_MAX
