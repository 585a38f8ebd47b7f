"""Polygons on the map, in which GEOSEARCH finds places.

Responsible for a polygon's center, how far the polygon reaches, and what is inside. An edge is straight on the
map of longitudes and latitudes, as Valkey has it; none crosses the 180th meridian.
"""

import math
from collections.abc import Sequence

import attrs

from leto.kv.types.sorted_sets.geohash import (
    EARTH_RADIUS_M,
    Position,
    arcsine,
    distance_m,
    sine,
)

_LATITUDE_LIMIT_DEGREES: float = 89.9  # degrees


@attrs.frozen
class Polygon:
    """The area between three vertices or more."""

    vertices: Sequence[Position]

    def center(self) -> Position:
        """The place on the ground above the mean of the vertices, each a point in space."""
        east = north = up = 0.0
        for longitude, latitude in self.vertices:
            level = _signed_sine(90.0 - abs(latitude))
            east += level * _signed_sine(90.0 - longitude)
            north += level * _signed_sine(longitude)
            up += _signed_sine(latitude)
        level = math.sqrt(east * east + north * north)
        length = math.sqrt(level * level + up * up)
        if not level or not length:
            return 0.0, 0.0  # the vertices lie around the whole earth
        longitude = math.degrees(arcsine(min(abs(north) / level, 1.0)))
        longitude = 180.0 - longitude if east < 0 else longitude
        latitude = math.degrees(arcsine(min(abs(up) / length, 1.0)))
        return math.copysign(longitude, north), math.copysign(latitude, up)

    def extent_m(self, center: Position) -> tuple[float, float]:
        """How far the polygon reaches from there, to the sides and up or down."""
        east = max(abs(longitude - center[0]) for longitude, _ in self.vertices)
        north = max(abs(latitude - center[1]) for _, latitude in self.vertices)
        farthest = min(abs(center[1]) + north, _LATITUDE_LIMIT_DEGREES)
        if east >= 180.0:  # noqa: PLR2004 - half of the earth
            return math.pi * EARTH_RADIUS_M, math.radians(north) * EARTH_RADIUS_M
        east_m = distance_m((0.0, farthest), (east, farthest))
        return east_m, math.radians(north) * EARTH_RADIUS_M

    def contains(self, position: Position) -> bool:
        """Tell if a place is inside: a line from there to the east crosses an odd number of edges."""
        longitude, latitude = position
        is_inside = False
        before = self.vertices[-1]
        for vertex in self.vertices:
            if (vertex[1] > latitude) != (before[1] > latitude):
                slope = (before[0] - vertex[0]) / (before[1] - vertex[1])
                if longitude < slope * (latitude - vertex[1]) + vertex[0]:
                    is_inside = not is_inside
            before = vertex
        return is_inside


def _signed_sine(degrees: float) -> float:
    """The sine of -180 to 270 degrees; the same on every machine."""
    if degrees > 180.0:  # noqa: PLR2004 - half of a turn
        degrees -= 360.0
    return math.copysign(sine(math.radians(abs(degrees))), degrees)
