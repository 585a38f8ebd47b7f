"""Positions on the earth, as the scores of a sorted set hold them.

Responsible for what a score says of longitude and latitude, for distances, and for the cells in
which a search finds all that is near.

A score has 52 bits: 26 of the longitude and 26 of the latitude, taking turns. So the scores of a
cell, which share their first bits, follow each other.

Nodes must agree on a distance that is stored, to its last bit, and the sines of different
libraries do not: here they are made of sums, products and square roots, which are the same
everywhere.
"""

import math
from collections.abc import Iterator
from typing import Final, TypeAlias

Position: TypeAlias = tuple[float, float]
"""A longitude and a latitude, in degrees."""

LONGITUDE_MAX: Final = 180.0
LATITUDE_MAX: Final = 85.05112878  # of a square map of the earth
EARTH_RADIUS_M: Final = 6_372_797.560856  # Redis's

_COORDINATE_BITS: Final = 26  # bits of each coordinate
_CELLS_MAX: Final = 4  # of a search, side by side
_MARGIN: Final = 1e-6  # degrees: more than calculations are wrong by
_ALPHABET: Final = b"0123456789bcdefghjkmnpqrstuvwxyz"
_GEOHASH_LETTERS: Final = 10  # of five bits each
_UINT64_LIMIT: Final = 1 << 64


def encode_position(position: Position, latitude_max: float = LATITUDE_MAX) -> int:
    """Return the score of a position."""
    longitude, latitude = position
    column = int((longitude + LONGITUDE_MAX) / (2 * LONGITUDE_MAX) * (1 << _COORDINATE_BITS))
    row = int((latitude + latitude_max) / (2 * latitude_max) * (1 << _COORDINATE_BITS))
    return _interleave_bits(column, row)


def _interleave_bits(column: int, row: int) -> int:
    """Let the bits of two numbers take turns: in base 4, a bit is every second one."""
    return 2 * int(f"{column:b}", 4) + int(f"{row:b}", 4)


def decode_position(score: float) -> Position:
    """Return the middle of the smallest cell, which is all that a score knows."""
    # What is not a position, such as infinity, becomes 64 bits as in Redis.
    number = 0 if score >= _UINT64_LIMIT else int(max(score, -_UINT64_LIMIT // 2)) % _UINT64_LIMIT
    bits = f"{number:064b}"
    return _cell_center(bits[::2], LONGITUDE_MAX), _cell_center(bits[1::2], LATITUDE_MAX)


def _cell_center(bits: str, limit: float) -> float:
    number = int(bits, 2)
    low = -limit + number / (1 << _COORDINATE_BITS) * (2 * limit)
    high = -limit + (number + 1) / (1 << _COORDINATE_BITS) * (2 * limit)
    return max(-limit, min((low + high) / 2, limit))


def format_geohash(score: float) -> bytes:
    """Write a position as other programs do: their latitudes go up to the poles."""
    bits = encode_position(decode_position(score), latitude_max=90.0)
    letters = [
        bits >> 2 * _COORDINATE_BITS - 5 * number & 31 for number in range(1, _GEOHASH_LETTERS + 1)
    ]
    return bytes([_ALPHABET[letter] for letter in letters]) + b"0"


_SINE_DIVISORS: Final = [2 * k * (2 * k + 1) for k in range(11, 0, -1)]
_SMALL_SINE: Final = 0.2  # for which so many terms suffice
_ARCSINE_FACTORS: Final = [(2 * k - 1) ** 2 / (2 * k * (2 * k + 1)) for k in range(12, 0, -1)]


def sine(angle: float) -> float:
    """The sine of 0 to pi, by its power series."""
    angle = min(angle, math.pi - angle)
    square, total = angle * angle, 1.0
    for divisor in _SINE_DIVISORS:
        total = 1.0 - square * total / divisor
    return angle * total


def arcsine(sine: float) -> float:
    """The angle from 0 to pi/2 that has this sine."""
    times = 1.0
    while sine > _SMALL_SINE:  # halve the angle
        sine /= math.sqrt(2.0 + 2.0 * math.sqrt(1.0 - sine * sine))
        times *= 2.0
    square, total = sine * sine, 1.0
    for factor in _ARCSINE_FACTORS:
        total = 1.0 + square * total * factor
    return times * sine * total


def _cosine_of(latitude: float) -> float:
    return sine(math.pi / 2 - math.radians(abs(latitude)))


def distance_m(position: Position, other: Position) -> float:
    """Return how long the way is on a ball of the earth's size."""
    (longitude, latitude), (other_longitude, other_latitude) = position, other
    # Rounded as Redis does: it is seen in the scores that STOREDIST gives.
    east = sine(abs(math.radians(other_longitude) - math.radians(longitude)) / 2)
    north_angle = abs(math.radians(other_latitude) - math.radians(latitude))
    if not east:
        return EARTH_RADIUS_M * north_angle
    north = sine(north_angle / 2)
    square = north * north + _cosine_of(latitude) * _cosine_of(other_latitude) * east * east
    return 2 * EARTH_RADIUS_M * arcsine(min(math.sqrt(square), 1.0))


def redis_search_cells(
    center: Position, east_m: float, north_m: float, reach_m: float
) -> list[tuple[int, int]] | None:
    """List the cells in which Redis searches, in its order: that of results which are not sorted.

    None if it would miss some positions: those across a pole, or the 180th meridian.
    """
    longitude, latitude = center
    north = math.degrees(north_m / EARTH_RADIUS_M)
    if abs(latitude) + north >= 90.0:  # noqa: PLR2004 - the pole
        return None
    east = math.degrees(east_m / EARTH_RADIUS_M / _cosine_of(abs(latitude) + north))
    if abs(longitude) + east > LONGITUDE_MAX:
        return None
    steps = _COORDINATE_BITS + 2
    if reach_m:
        steps = 1
        while reach_m < _MERCATOR_MAX_M:
            reach_m *= 2
            steps += 1
    steps -= 2 + (abs(latitude) > 66) + (abs(latitude) > 80)  # noqa: PLR2004 - Redis's
    steps = min(max(steps, 1), _COORDINATE_BITS)
    edges = (longitude - east, longitude + east), (latitude - north, latitude + north)
    sides = _neighbor_coverage(center, edges, steps)
    if steps > 1 and any(far for _, _, _, far in sides):  # the cells beside the center's end before
        steps -= 1
        sides = _neighbor_coverage(center, edges, steps)
    (column, left, right, _), (row, below, above, _) = sides
    if steps == 1:
        left = right = below = above = True
    found: list[int] = []
    for east_by, north_by in _NEIGHBORS:
        is_needed = (left, True, right)[east_by + 1] and (below, True, above)[north_by + 1]
        if is_needed:
            found.append(
                _interleave_bits((column + east_by) % (1 << steps), (row + north_by) % (1 << steps))
            )
    shift = 2 * (_COORDINATE_BITS - steps)
    return [(cell << shift, cell + 1 << shift) for cell in dict.fromkeys(found)]


_MERCATOR_MAX_M: Final = 20_037_726.37  # half of the earth's circumference on Redis's map
# The center's cell, and those to its sides and corners: how far east and north they are.
_NEIGHBORS: Final = ((0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1))


def _neighbor_coverage(
    center: Position, edges: tuple[tuple[float, float], tuple[float, float]], steps: int
) -> list[tuple[int, bool, bool, bool]]:
    """Of columns, then of rows: the center's, whether the one before is needed, and the one behind.

    And whether a search goes beyond these, which wrap around.
    """
    found: list[tuple[int, bool, bool, bool]] = []
    count = 1 << steps
    for at, (low, high), limit in zip(center, edges, (LONGITUDE_MAX, LATITUDE_MAX), strict=True):
        number, size = int((at + limit) / (2 * limit) * count), 2 * limit / count
        before, behind = (number - 1) % count, (number + 1) % count
        is_far = behind * size + size - limit < high or before * size - limit > low
        needs_before, needs_behind = (
            number * size - limit >= low,
            number * size + size - limit <= high,
        )
        found.append((number, needs_before, needs_behind, is_far))
    return found


def covering_cells(center: Position, east_m: float, north_m: float) -> Iterator[tuple[int, int]]:
    """List cells that hold all positions within so many metres, to each side and up and down.

    The one of the center is the first.

    Returns:
        Of each cell the lowest score, and the one behind the highest.
    """
    longitude, latitude = center
    north = math.degrees(north_m / EARTH_RADIUS_M) + _MARGIN
    east = _longitude_span_degrees(east_m, abs(latitude) + north) + _MARGIN
    left, right = (
        (at + LONGITUDE_MAX) / (2 * LONGITUDE_MAX) for at in (longitude - east, longitude + east)
    )
    low, high = (
        min(max((at + LATITUDE_MAX) / (2 * LATITUDE_MAX), 0.0), 1.0)
        for at in (latitude - north, latitude + north)
    )
    steps = _COORDINATE_BITS
    while steps > 1 and max(right - left, high - low) * (1 << steps) > _CELLS_MAX - 1:
        steps -= 1
    count = 1 << steps
    columns = range(math.floor(left * count), math.floor(right * count) + 1)
    numbers = [column % count for column in columns]
    if columns[0] <= 0 or columns[-1] >= count:
        numbers.append(count)  # of longitude 180 itself, which is also -180
    own_column = math.floor((longitude + LONGITUDE_MAX) / (2 * LONGITUDE_MAX) * count)
    own_row = int((latitude + LATITUDE_MAX) / (2 * LATITUDE_MAX) * count)
    rows = range(int(low * count), int(high * count) + 1)
    for column in sorted(dict.fromkeys(numbers), key=lambda each: each != own_column):
        for row in sorted(rows, key=lambda each: each != own_row):
            cell = _interleave_bits(column, row)
            yield cell << 2 * (_COORDINATE_BITS - steps), cell + 1 << 2 * (_COORDINATE_BITS - steps)


def _longitude_span_degrees(east_m: float, latitude: float) -> float:
    """How many degrees of longitude so many metres can be, up to a latitude."""
    if latitude >= 90.0 or east_m >= math.pi * EARTH_RADIUS_M:  # noqa: PLR2004 - the pole
        return LONGITUDE_MAX
    half = sine(east_m / EARTH_RADIUS_M / 2) / _cosine_of(latitude)
    return math.degrees(2 * arcsine(half)) if half < 1 else LONGITUDE_MAX
