"""Long strings that can be edited without copying them, for APPEND, SETRANGE and bitmaps.

A `PagedString` is a persistent tree of two levels: a tuple of groups, each a tuple of pages. An
edit returns a new string, which shares all untouched pages and groups with the old one. So its cost
does not depend on the length, and snapshots, views and forks can keep the old string. Runs of zero
bytes share a single page.

Invariant: no reply, snapshot or digest depends on whether a string is paged. That can differ
between nodes, for example after one of them has loaded a snapshot.
"""

from collections.abc import Iterable, Iterator
from typing import Final, TypeAlias

PAGE_BYTES: Final = 16 * 1024
FLAT_BYTES_MAX: Final = 4 * PAGE_BYTES
"""The length up to which an edited string stays a `bytes` object, which each edit copies."""

_PAGES_PER_GROUP: Final = 128
_GROUP_BYTES: Final = _PAGES_PER_GROUP * PAGE_BYTES
_ZERO_PAGE: Final = bytes(PAGE_BYTES)
_ZERO_GROUP: Final = (_ZERO_PAGE,) * _PAGES_PER_GROUP


class PagedString:
    """An immutable byte string, stored as a tuple of groups, each a tuple of fixed-size pages.

    All pages and groups are full, padded with zero bytes.
    """

    __slots__ = ("_groups", "_length")

    def __init__(self, groups: tuple[tuple[bytes, ...], ...] = (), length: int = 0) -> None:
        self._groups = groups
        self._length = length

    def __len__(self) -> int:
        return self._length

    def pages(self, start: int, stop: int) -> Iterator[bytes]:
        """Yield the bytes in `[start, stop)`, one page at a time. The range may exceed the end."""
        stop = min(stop, self._length)
        while start < stop:
            page_index, offset = divmod(start, PAGE_BYTES)
            page = self._groups[page_index // _PAGES_PER_GROUP][page_index % _PAGES_PER_GROUP]
            size_bytes = min(PAGE_BYTES - offset, stop - start)
            yield page if size_bytes == PAGE_BYTES else page[offset : offset + size_bytes]
            start += size_bytes

    def with_overwrite(self, offset: int, data: bytes) -> PagedString:
        """Return a copy with `data` written at `offset`, padded with zeros if needed."""
        end = offset + len(data)
        groups = list(self._groups)
        groups += [_ZERO_GROUP] * (-(-end // _GROUP_BYTES) - len(groups))
        position = offset
        while position < end:
            group_index = position // _GROUP_BYTES
            pages = list(groups[group_index])
            while position < min(end, (group_index + 1) * _GROUP_BYTES):
                page_index, start = divmod(position % _GROUP_BYTES, PAGE_BYTES)
                page_data = data[position - offset : position - offset + PAGE_BYTES - start]
                old_page = pages[page_index]
                new_page = b"".join(
                    (old_page[:start], page_data, old_page[start + len(page_data) :])
                )
                pages[page_index] = _ZERO_PAGE if new_page == _ZERO_PAGE else new_page
                position += len(page_data)
            groups[group_index] = tuple(pages)
        return PagedString(tuple(groups), max(self._length, end))


String: TypeAlias = bytes | PagedString
"""The value of a string key."""

STRING_TYPES: Final = (bytes, PagedString)


def read_range(value: String, start: int, stop: int) -> bytes:
    """Return the bytes in `[start, stop)`. The range may be empty, or exceed the end."""
    if isinstance(value, bytes):
        # In code compiled by mypyc 2.4, a slice of bytes raises if it ends before it starts.
        return value[start : max(start, stop)]
    return b"".join(value.pages(start, stop))


def overwrite_range(value: String, offset: int, data: bytes) -> String:
    """Return `value` with `data` written at `offset`, padding a short value with zero bytes.

    A long `bytes` value is copied into pages first, which happens only once.
    """
    if isinstance(value, PagedString):
        return value.with_overwrite(offset, data)
    if max(len(value), offset + len(data)) > FLAT_BYTES_MAX:
        return PagedString().with_overwrite(0, value).with_overwrite(offset, data)
    return value[:offset].ljust(offset, b"\0") + data + value[offset + len(data) :]


def iter_parts(value: String) -> Iterable[bytes]:
    """Return the parts whose concatenation is the string, without copying it."""
    return (value,) if isinstance(value, bytes) else value.pages(0, len(value))


def is_equal(value: String, other: bytes) -> bool:
    """Return whether a string has the same bytes as `other`."""
    return len(value) == len(other) and read_range(value, 0, len(value)) == other
