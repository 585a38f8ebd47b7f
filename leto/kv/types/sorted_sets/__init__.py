"""Sorted sets, and the geospatial indexes that are stored in them.

Modules, in reading order:

- `commands`: the value type, and ZADD, ZSCORE, ZPOPMIN and similar commands.
- `ranges`: ZRANGE and the other range commands.
- `algebra`: ZUNION, ZINTER and ZDIFF.
- `geo`: GEOADD, GEOSEARCH and the other geospatial commands.
- `geohash`: encodes positions as scores, and finds the cells to search.
- `polygons`: geometry for GEOSEARCH BYPOLYGON.
"""
