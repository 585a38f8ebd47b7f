"""Polygon geometry for GEOSEARCH BYPOLYGON: center, extent and point-in-polygon test.

As in Valkey, an edge is a straight line in the plane of longitude and latitude, and never crosses
the 180th meridian.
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

_LATITUDE_LIMIT_DEGREES: float = 89.9  # stay clear of the poles, where longitudes converge


@attrs.frozen
class Polygon:
    """A polygon with three or more vertices."""

    vertices: Sequence[Position]

    def center(self) -> Position:
        """Return the mean of the vertices as 3D unit vectors, projected back onto the sphere."""
        x = y = z = 0.0
        for longitude, latitude in self.vertices:
            equatorial_length = _signed_sine(90.0 - abs(latitude))
            x += equatorial_length * _signed_sine(90.0 - longitude)
            y += equatorial_length * _signed_sine(longitude)
            z += _signed_sine(latitude)
        equatorial_length = math.sqrt(x * x + y * y)
        length = math.sqrt(equatorial_length * equatorial_length + z * z)
        if not equatorial_length or not length:
            return 0.0, 0.0  # the vertices cancel out, so there is no meaningful center
        longitude = math.degrees(arcsine(min(abs(y) / equatorial_length, 1.0)))
        longitude = 180.0 - longitude if x < 0 else longitude
        latitude = math.degrees(arcsine(min(abs(z) / length, 1.0)))
        return math.copysign(longitude, y), math.copysign(latitude, z)

    def extent_m(self, center: Position) -> tuple[float, float]:
        """Return the polygon's east-west and north-south extent from `center`, in metres."""
        east_degrees = max(abs(longitude - center[0]) for longitude, _ in self.vertices)
        north_degrees = max(abs(latitude - center[1]) for _, latitude in self.vertices)
        max_latitude = min(abs(center[1]) + north_degrees, _LATITUDE_LIMIT_DEGREES)
        if east_degrees >= 180.0:  # noqa: PLR2004 - half of the way around the earth
            return math.pi * EARTH_RADIUS_M, math.radians(north_degrees) * EARTH_RADIUS_M
        east_m = distance_m((0.0, max_latitude), (east_degrees, max_latitude))
        return east_m, math.radians(north_degrees) * EARTH_RADIUS_M

    def contains(self, position: Position) -> bool:
        """Return whether a position is inside the polygon, by ray casting.

        A ray from an inside point to the east crosses an odd number of edges.
        """
        longitude, latitude = position
        is_inside = False
        previous = self.vertices[-1]
        for vertex in self.vertices:
            if (vertex[1] > latitude) != (previous[1] > latitude):
                slope = (previous[0] - vertex[0]) / (previous[1] - vertex[1])
                if longitude < slope * (latitude - vertex[1]) + vertex[0]:
                    is_inside = not is_inside
            previous = vertex
        return is_inside


def _signed_sine(degrees: float) -> float:
    """Return the sine of an angle from -180 to 270 degrees, identically on every machine."""
    if degrees > 180.0:  # noqa: PLR2004 - half of a circle
        degrees -= 360.0
    return math.copysign(sine(math.radians(abs(degrees))), degrees)
