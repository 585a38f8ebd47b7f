"""The geospatial commands.

An index is a sorted set whose scores encode positions. `east_m` and `north_m` are how far a search
area extends from its center.

`geohash` converts between positions and scores. A search scans the score ranges of the cells around
its center, and then filters the members by the exact shape.
"""

import math
from collections.abc import Iterator, Mapping
from itertools import chain, islice, takewhile
from typing import Final

import attrs

from leto.kv import errors
from leto.kv.commands.option_levels import OptionLevels
from leto.kv.commands.options import option_arg_counts, read_at_least, read_integer_in_range
from leto.kv.commands.stepwise import examine_in_chunks, reserve_elements, run_search, run_stepwise
from leto.kv.commands.table import CommandGroup, always
from leto.kv.errors import CommandError, required
from leto.kv.storage.indexed_scores import Entry
from leto.kv.storage.keyspace import Keyspace
from leto.kv.types.sorted_sets.commands import (
    SortedSet,
    get_sorted_set,
    split_options,
    store_sorted_set,
    zadd,
)
from leto.kv.types.sorted_sets.geohash import (
    EARTH_RADIUS_M,
    LATITUDE_MAX,
    LONGITUDE_MAX,
    Position,
    covering_cells,
    decode_position,
    distance_m,
    encode_position,
    format_geohash,
    redis_search_cells,
)
from leto.kv.types.sorted_sets.polygons import Polygon
from leto.levels import REDIS_8_LEVEL, REDIS_GEO_ORDER_LEVEL
from leto.resp import NULL_ARRAY, Double, Reply, Request, parse_double, parse_integer
from leto.steps import (
    ELEMENTS_PER_STEP,
    Incremental,
    Steps,
    collect,
    iter_small_chunks,
    release,
    sort_in_steps,
)

command = CommandGroup("geo")

_UNITS_M: Final = {b"M": 1.0, b"KM": 1000.0, b"FT": 0.3048, b"MI": 1609.34}
_ADD_OPTIONS: Final = (b"NX", b"XX", b"CH")
_MATCH_BYTES: Final = 200  # the temporary memory for a match, and for each WITH option
_POLYGON: Final = b"BYPOLYGON"
_OPTION_LEVELS: Final = OptionLevels(
    {_POLYGON: REDIS_8_LEVEL}, lambda request: map(bytes.upper, request[3:])
)
_VERTICES_MIN: Final = 3


@command(
    "GEOADD key [NX | XX] [CH] (longitude latitude member) ...",
    "write denyoom; update; 3.2.0",
    "Add members to a geospatial index",
)
def geoadd(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply:
    """Encode each position as a score, and add the members with ZADD."""
    upper_args = [arg.upper() for arg in arguments[2:]]
    options = list(takewhile(_ADD_OPTIONS.__contains__, upper_args))
    triples = arguments[2 + len(options) :]
    if len(triples) % 3 or (b"NX" in options and b"XX" in options):
        return errors.SYNTAX
    pairs: list[bytes] = []
    for longitude, latitude, member in zip(triples[::3], triples[1::3], triples[2::3], strict=True):
        pairs += (b"%d" % encode_position(_read_position(longitude, latitude)), member)
    return zadd(keyspace, (b"ZADD", arguments[1], *options, *pairs), stamp_ms)


def _read_position(longitude_text: bytes, latitude_text: bytes) -> Position:
    """Parse a longitude and a latitude; raise `CommandError` if invalid or out of range."""
    longitude = required(parse_double(longitude_text), errors.NOT_A_FLOAT)
    latitude = required(parse_double(latitude_text), errors.NOT_A_FLOAT)
    if abs(longitude) > LONGITUDE_MAX or abs(latitude) > LATITUDE_MAX:
        raise CommandError(errors.invalid_position(longitude, latitude))
    return longitude, latitude


@command(
    "GEOPOS key [member ...]", "readonly; 3.2.0", "Return the longitude and latitude of members"
)
def geopos(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    sorted_set = get_sorted_set(keyspace, arguments[1])
    scores = [sorted_set.score(member) for member in arguments[2:]]
    return tuple(
        [
            NULL_ARRAY if score is None else _position_reply(decode_position(score))
            for score in scores
        ]
    )


def _position_reply(position: Position) -> tuple[Double, ...]:
    """Format a position as Redis does, with up to 17 decimal places."""
    texts = [(b"%.17f" % degrees).rstrip(b"0").rstrip(b".") for degrees in position]
    return tuple([Double(degrees, text) for degrees, text in zip(position, texts, strict=True)])


@command("GEOHASH key [member ...]", "readonly; 3.2.0", "Return the geohash strings of members")
def geohash(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    sorted_set = get_sorted_set(keyspace, arguments[1])
    scores = [sorted_set.score(member) for member in arguments[2:]]
    return tuple([None if score is None else format_geohash(score) for score in scores])


@command(
    "GEODIST key member1 member2 [M | KM | FT | MI]",
    "readonly; 3.2.0",
    "Return the distance between two members",
)
def geodist(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    _, key, member, other_member, *units = arguments
    if len(units) > 1:
        return errors.SYNTAX
    unit_m = required(_UNITS_M.get(units[0].upper() if units else b"M"), errors.NO_SUCH_UNIT)
    sorted_set = get_sorted_set(keyspace, key)
    score, other_score = sorted_set.score(member), sorted_set.score(other_member)
    if score is None or other_score is None:
        return None
    return b"%.4f" % (distance_m(decode_position(score), decode_position(other_score)) / unit_m)


@attrs.frozen
class _GeoMatch:
    """A member inside the search area, with its position and its distance from the center."""

    member: bytes
    score: float
    position: Position
    distance_m: float


@attrs.define
class _Search:
    """A geospatial search in one sorted set: its parsed options, and the steps that execute it."""

    sorted_set: SortedSet
    command_level: int
    center: Position = (0.0, 0.0)
    center_option: bytes = b""  # FROMMEMBER, FROMLONLAT or BYPOLYGON
    shape: bytes = b""  # BYRADIUS, BYBOX or BYPOLYGON
    polygon: Polygon | None = None
    east_m: float = 0.0  # the radius, or half the width
    north_m: float = 0.0  # the radius, or half the height
    unit_m: float = 1.0
    order: bytes = b""  # ASC or DESC
    count: int = 0  # 0 means no limit
    accepts_any: bool = False
    # WITHDIST, WITHHASH and WITHCOORD.
    with_options: dict[bytes, None] = attrs.field(factory=dict[bytes, None])
    destination: bytes | None = None
    stores_distances: bool = False

    def read(self, args: Request, arg_counts: Mapping[bytes, int]) -> None:
        """Parse search options. `arg_counts` gives each accepted option's argument count."""
        if _POLYGON in arg_counts:
            arg_counts = {**arg_counts, _POLYGON: _polygon_arg_count(args)}
        for name, values in split_options(args, arg_counts):
            self._read_option(name, values)

    def _read_option(self, option: bytes, values: Request) -> None:
        """Apply one option; raise `CommandError` if it is unknown or conflicts with another."""
        match option:
            case b"FROMMEMBER" | b"FROMLONLAT" if self.center_option in {b"", option}:
                self._read_center(option, values)
            case b"BYRADIUS" | b"BYBOX" if self.shape in {b"", option}:
                self._read_shape(option, values)
            case b"BYPOLYGON" if not self.shape and not self.center_option:
                self._read_polygon(values)
            case b"ASC" | b"DESC":
                self.order = option
            case b"COUNT":
                self.count = read_at_least(values[0], 1, errors.COUNT_NOT_POSITIVE)
            case b"ANY":
                self.accepts_any = True
            case b"WITHDIST" | b"WITHHASH" | b"WITHCOORD":
                self.with_options[option] = None
            case b"STORE" | b"STOREDIST":
                self.stores_distances = option == b"STOREDIST"
                self.destination = values[0] if values else self.destination
            case _:
                raise CommandError(errors.SYNTAX)

    def _read_center(self, option: bytes, values: Request) -> None:
        """Set the center from the arguments of FROMLONLAT or FROMMEMBER."""
        self.center_option = option
        if option == b"FROMLONLAT":
            self.center = _read_position(*values)
        elif self.sorted_set:  # a missing key gives an empty result, not an unknown-member error
            self.center = decode_position(
                required(self.sorted_set.score(values[0]), errors.NO_SUCH_GEO_MEMBER)
            )

    def _read_shape(self, option: bytes, values: Request) -> None:
        """Parse the dimensions and unit of BYRADIUS or BYBOX into distances from the center."""
        self.shape = option
        *texts, unit = values
        dimensions = ("width", "height") if option == b"BYBOX" else ("radius",)
        sizes: list[float] = []
        for dimension, text in zip(dimensions, texts, strict=True):
            size = parse_double(text)
            if size is None:
                raise CommandError(errors.not_numeric(dimension))
            sizes.append(size)
        if min(sizes) < 0:
            raise CommandError(errors.negative_value(" or ".join(reversed(dimensions))))
        self.unit_m = required(_UNITS_M.get(unit.upper()), errors.NO_SUCH_UNIT)
        # Halve the width and height of a box, but keep a radius as it is.
        extents_m = [size * self.unit_m / len(dimensions) for size in sizes]
        self.east_m, self.north_m = extents_m[0], extents_m[-1]

    def _read_polygon(self, values: Request) -> None:
        """Parse the vertices of BYPOLYGON, and derive the center and extent of the search."""
        if not _OPTION_LEVELS.allows(_POLYGON, self.command_level):
            raise CommandError(errors.SYNTAX)
        count = read_integer_in_range(values[0], 1, errors.INVALID_VERTEX_COUNT)
        if count < _VERTICES_MIN or len(values) != 1 + 2 * count:
            raise CommandError(errors.TOO_FEW_VERTICES)
        vertices = list(map(_read_position, values[1::2], values[2::2]))
        self.shape = self.center_option = _POLYGON
        self.polygon = Polygon(vertices)
        self.center = self.polygon.center()
        self.east_m, self.north_m = self.polygon.extent_m(self.center)

    def validate(self, command: bytes) -> None:
        """Raise `CommandError` if required options are missing or options conflict."""
        if self.destination is not None and self.with_options:
            is_geosearchstore = command.upper() == b"GEOSEARCHSTORE"
            store_description = (
                "GEOSEARCHSTORE" if is_geosearchstore else "STORE option in GEORADIUS"
            )
            raise CommandError(errors.store_with_details(store_description))
        if not self.center_option:
            raise CommandError(errors.not_exactly_one("FROMMEMBER or FROMLONLAT", command))
        if not self.shape:
            raise CommandError(errors.not_exactly_one("BYRADIUS and BYBOX", command))
        if self.accepts_any and not self.count:
            raise CommandError(errors.ANY_WITHOUT_COUNT)

    def candidates(self) -> tuple[Iterator[Entry], int]:
        """Return the entries in the geohash cells that cover the search area, and their number.

        Each cell is a half-open range of scores. Redis's own choice of cells is used where
        possible, so that unsorted results come in the same order. `reach_m` is the distance from
        the center to the area's farthest point.
        """
        scores, area = self.sorted_set.scores, (self.center, self.east_m, self.north_m)
        reach_m = math.hypot(self.east_m, self.north_m) if self.shape == b"BYBOX" else self.east_m
        uses_redis_order = self.command_level >= REDIS_GEO_ORDER_LEVEL and self.polygon is None
        redis_cells = redis_search_cells(*area, reach_m) if uses_redis_order else None
        rank_ranges = [
            (scores.count_below(low), scores.count_below(high))
            for low, high in redis_cells or covering_cells(*area)
        ]
        count = sum([stop - start for start, stop in rank_ranges])
        entries = [
            scores.ranked_entries(start, stop) for start, stop in rank_ranges if start < stop
        ]
        return chain.from_iterable(entries), count

    def find_matches(self, candidate_chunks: Iterator[list[Entry]]) -> Steps[list[_GeoMatch]]:
        """Return the candidates inside the shape, sorted and limited as the options require.

        COUNT without ANY implies ascending distance. With ANY, the search stops as soon as it has
        enough matches.
        """
        matches: list[_GeoMatch] = []
        for entries in candidate_chunks:
            matches += self._filter_by_shape(entries)
            yield
            if self.accepts_any and len(matches) >= self.count:
                del matches[self.count :]
                break
        order = self.order or (b"ASC" if self.count and not self.accepts_any else b"")
        if order:
            sign = 1 if order == b"ASC" else -1
            distances = ((sign * match.distance_m, index) for index, match in enumerate(matches))
            sorted_distances = yield from sort_in_steps(distances)
            selected = islice(release(sorted_distances), self.count or None)
            return (yield from collect(matches[index] for _, index in selected))
        return matches[: self.count] if self.count else matches

    def _filter_by_shape(self, entries: list[Entry]) -> Iterator[_GeoMatch]:
        """Yield a match for each entry that lies inside the circle, box or polygon."""
        longitude, latitude = self.center
        north_degrees = math.degrees(self.north_m / EARTH_RADIUS_M)
        is_box = self.shape == b"BYBOX"
        for score, member in entries:
            position = decode_position(score)
            if self.polygon is not None:
                if self.polygon.contains(position):
                    center_distance_m = distance_m(self.center, position)
                    yield _GeoMatch(member, score, position, center_distance_m)
                continue
            if abs(position[1] - latitude) > north_degrees:
                continue  # a cheap test that rejects many candidates
            if is_box and distance_m((longitude, position[1]), position) > self.east_m:
                continue
            center_distance_m = distance_m(self.center, position)
            if is_box or center_distance_m <= self.east_m:
                yield _GeoMatch(member, score, position, center_distance_m)

    def to_entry(self, match: _GeoMatch) -> Entry:
        """Convert a match to the entry to store: its score is the geohash, or the distance."""
        score = match.distance_m / self.unit_m if self.stores_distances else match.score
        return score, match.member

    def to_reply(self, match: _GeoMatch) -> Reply:
        """Format a match: its member, followed by the details that the WITH options request."""
        if not self.with_options:
            return match.member
        details: dict[bytes, Reply] = {
            b"WITHDIST": b"%.4f" % (match.distance_m / self.unit_m),
            b"WITHHASH": int(match.score),
            b"WITHCOORD": _position_reply(match.position),
        }
        return match.member, *[
            detail for name, detail in details.items() if name in self.with_options
        ]


@command(
    "GEOSEARCH key [FROMMEMBER member | FROMLONLAT longitude latitude] (BYRADIUS radius (M | KM | FT | MI) | BYBOX width height (M | KM | FT | MI) | BYPOLYGON num-vertices (longitude latitude) ...) [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]",
    "readonly; 6.2.0",
    "Find the members inside a circle, a box or a polygon",
    differs="Also finds all members on the other side of the 180th meridian; Redis misses some of them.",
    arity=-7,
)
def geosearch(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    return _search(keyspace, arguments, arguments[1], arguments[2:])


@command(
    "GEOSEARCHSTORE destination source [FROMMEMBER member | FROMLONLAT longitude latitude] (BYRADIUS radius (M | KM | FT | MI) | BYBOX width height (M | KM | FT | MI) | BYPOLYGON num-vertices (longitude latitude) ...) [ASC | DESC] [COUNT count [ANY]] [STOREDIST]",
    "write denyoom; 6.2.0",
    "Store the members found inside a circle, a box or a polygon",
    needs_memory_check=always,
    option_levels=_OPTION_LEVELS,
    arity=-8,
)
def geosearchstore(
    keyspace: Keyspace, arguments: Request, _stamp_ms: int
) -> Reply | Incremental[Reply]:
    """Search the source key (argument 2), and store the matches at the destination (argument 1)."""
    return _search(keyspace, arguments, arguments[2], arguments[3:], destination=arguments[1])


@command(
    "GEORADIUS key longitude latitude radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC] [STORE destination | STOREDIST destination]",
    "write denyoom; 3.2.0",
    "Find the members within a radius of a point, and optionally store the result",
    needs_memory_check=always,
    writes_with="STORE STOREDIST",
)
@command(
    "GEORADIUS_RO key longitude latitude radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC]",
    "readonly; 3.2.10",
    "Find the members within a radius of a point",
)
def georadius(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    """Search around a position, by rewriting the center and radius as GEOSEARCH options.

    The arguments are the key (1), longitude and latitude (2, 3), radius and unit (4, 5), and
    options.
    """
    area = (b"FROMLONLAT", *arguments[2:4], b"BYRADIUS", *arguments[4:6])
    return _search(keyspace, arguments, arguments[1], arguments[6:], area)


@command(
    "GEORADIUSBYMEMBER key member radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC] [STORE destination | STOREDIST destination]",
    "write denyoom; 3.2.0",
    "Find the members within a radius of a member, and optionally store the result",
    needs_memory_check=always,
    writes_with="STORE STOREDIST",
)
@command(
    "GEORADIUSBYMEMBER_RO key member radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC]",
    "readonly; 3.2.10",
    "Find the members within a radius of a member",
)
def georadiusbymember(
    keyspace: Keyspace, arguments: Request, _stamp_ms: int
) -> Reply | Incremental[Reply]:
    """Search around a member, by rewriting the center and radius as GEOSEARCH options.

    The arguments are the key (1), the member (2), the radius and its unit (3, 4), and options.
    """
    area = (b"FROMMEMBER", arguments[2], b"BYRADIUS", *arguments[3:5])
    return _search(keyspace, arguments, arguments[1], arguments[5:], area)


def _polygon_arg_count(args: Request) -> int:
    """Return how many arguments belong to BYPOLYGON: the vertex count and the coordinates.

    The result is capped at the number of remaining arguments, but is at least 1. It is 0 if the
    option is absent.
    """
    upper_args = [arg.upper() for arg in args]
    if _POLYGON not in upper_args:
        return 0
    following = args[upper_args.index(_POLYGON) + 1 :]
    vertex_count = parse_integer(following[0]) if following else None
    return max(min(1 + 2 * (vertex_count or 0), len(following)), 1)


def _search(
    keyspace: Keyspace,
    arguments: Request,
    key: bytes,
    option_args: Request,
    area_args: Request = (),
    destination: bytes | None = None,
) -> Reply | Incremental[Reply]:
    """Search the index at `key`, and reply with the matches or store them.

    `option_args` are the request's options. The GEORADIUS commands also pass their positional
    center and radius as `area_args`, rewritten in the syntax of GEOSEARCH.
    """
    sorted_set = get_sorted_set(keyspace, key)
    search = _Search(sorted_set, keyspace.command_level, destination=destination)
    search.read(area_args, option_arg_counts(b"GEOSEARCH"))
    search.read(option_args, option_arg_counts(arguments[0]))
    search.validate(arguments[0])
    candidates, candidate_count = search.candidates()
    if search.accepts_any:
        chunks = examine_in_chunks(keyspace, candidates, search.count)
        match_count_max = min(candidate_count, search.count + ELEMENTS_PER_STEP)
    else:
        chunks, match_count_max = iter_small_chunks(candidates), candidate_count
    reserve_elements(keyspace, match_count_max, _MATCH_BYTES * (1 + len(search.with_options)))

    def search_in_steps() -> Steps[Reply]:
        matches = yield from search.find_matches(chunks)
        if search.destination is None:
            return tuple((yield from collect(map(search.to_reply, release(matches)))))
        entries = map(search.to_entry, release(matches))
        return (
            yield from store_sorted_set(keyspace, search.destination, iter_small_chunks(entries))
        )

    if search.accepts_any:
        return run_search(keyspace, search_in_steps())
    return run_stepwise(keyspace, search_in_steps(), candidate_count)
