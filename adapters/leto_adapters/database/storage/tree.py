"""The pages of a database, under a tree of checksums.

A *block* is a page (level 0) or an inner node, which lists the *references* of its children. A
reference has the block's checksum, so the root's reference determines the whole content. A reader
therefore detects a page that is missing or outdated, and not only one that is garbled.

Each block has two rows in the store, and the lowest bit of a reference says which one it means. A
small transaction overwrites the rows in use. A large one builds a second tree in the other rows,
over several log entries, and then only the root's reference changes. `reclaiming` later deletes
the old rows.

The reference 0 stands for pages that were never written, which read as zeros.
"""

import sqlite3
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from xxhash import xxh3_64_intdigest

from leto_adapters.database.errors import PageDamaged
from leto_adapters.replicated.sqlite.integrity import is_corruption

PAGE_BYTES: Final = 4096
"""The unit of storage. The application's database may have any page size."""

EMPTY_PAGE: Final = bytes(PAGE_BYTES)

_CHILD_BITS: Final = 8
_CHILDREN: Final = 1 << _CHILD_BITS
_ROOT_LEVEL: Final = 4  # enough for 16 TiB
_REFERENCE_BYTES: Final = 8
_CACHED_NODES_MAX: Final = 1024

PAGES_MAX: Final = 1 << _CHILD_BITS * _ROOT_LEVEL
PAGES_PER_GROUP: Final = _CHILDREN
"""The number of pages under one inner node."""


def page_count(size_bytes: int) -> int:
    """Return the number of pages that a file of this size occupies."""
    return -(-size_bytes // PAGE_BYTES)


class PageTree:
    """The blocks in a store. Methods that read them raise `PageDamaged` if one is wrong."""

    def __init__(self, store: sqlite3.Connection) -> None:
        self._execute = store.execute
        self._nodes: dict[int, bytes] = {}  # by reference

    def read(self, root: int, number: int) -> bytes:
        """Return a page of the tree with this root."""
        reference = root
        for level in range(_ROOT_LEVEL, 0, -1):
            node = self._node(level, number >> _CHILD_BITS * level, reference)
            reference = _child_reference(node, number >> _CHILD_BITS * (level - 1))
        return self._load(0, number, reference) if reference else EMPTY_PAGE

    def rows(self, root: int) -> Iterator[tuple[int, bytes]]:
        """Yield the key and the content of each block of a tree."""
        pending = [(_ROOT_LEVEL, 0, root)] if root else []
        while pending:
            level, index, reference = pending.pop()
            content = self._load(level, index, reference)
            yield _row_key(level, index, reference), content
            if level:
                children = range(index * _CHILDREN, (index + 1) * _CHILDREN)
                pending += [
                    (level - 1, child, child_reference)
                    for child in reversed(children)
                    if (child_reference := _child_reference(content, child))
                ]

    def count_groups(self) -> int:
        """Return the number of groups up to the last one that has a row."""
        [(key,)] = self._execute("select max(key) from blocks")
        return 0 if key is None else int(key >> 1) % PAGES_MAX // PAGES_PER_GROUP + 1

    def delete_unused(self, group: int, roots: Sequence[int]) -> int:
        """Delete the rows of a group and its ancestors that these trees do not use; count them."""
        deleted_count, references, nodes = 0, roots, list[bytes]()
        for level in range(_ROOT_LEVEL, 0, -1):
            index = group >> _CHILD_BITS * (level - 1)
            nodes = [self._node(level, index, reference) for reference in references]
            used = {_row_key(level, index, reference) for reference in references if reference}
            deleted_count += self._delete_other_rows(level, range(index, index + 1), used)
            if level > 1:
                child = group >> _CHILD_BITS * (level - 2)
                references = [_child_reference(node, child) for node in nodes]
        pages = range(group * PAGES_PER_GROUP, (group + 1) * PAGES_PER_GROUP)
        used = {
            _row_key(0, page, reference)
            for node in filter(None, nodes)
            for page in pages
            if (reference := _child_reference(node, page))
        }
        return deleted_count + self._delete_other_rows(0, pages, used)

    def _delete_other_rows(self, level: int, indexes: range, used_keys: set[int]) -> int:
        rows = self._execute(
            "select key from blocks where key between ? and ?",
            (_row_key(level, indexes[0], 0), _row_key(level, indexes[-1], 1)),
        )
        unused = [row for row in rows if row[0] not in used_keys]
        for row in unused:
            self._execute("delete from blocks where key = ?", row)
        return len(unused)

    def write(
        self,
        root: int,
        pages: Mapping[int, bytes],
        *,
        truncate_to: int | None = None,
        keep_root: int | None = None,
    ) -> int:
        """Change a tree, and return its new root.

        Args:
            root: The root of the tree to change.
            pages: The new pages by their numbers.
            truncate_to: The number of pages that remain, if the file has shrunk.
            keep_root: The root of a tree that must stay intact. By default, none does.
        """
        return self._write(_ROOT_LEVEL, 0, root, keep_root, pages, truncate_to)

    def _write(
        self,
        level: int,
        index: int,
        reference: int,
        kept: int | None,
        pages: Mapping[int, bytes],
        truncate_to: int | None,
    ) -> int:
        """Write one block and its changed descendants, and return its new reference."""
        if level:
            content = self._write_children(level, index, reference, kept, pages, truncate_to)
        else:
            content = pages[index]
        if not content:
            return 0
        row_bit = reference & 1 if kept is None else int(kept != 0 and not kept & 1)
        reference = _checksum(level, index, content) | row_bit
        self._execute(
            "insert into blocks values (?, ?)"
            " on conflict (key) do update set content = excluded.content",
            (_row_key(level, index, reference), content),
        )
        if level:
            self._remember(reference, content)
        return reference

    def _write_children(
        self,
        level: int,
        index: int,
        reference: int,
        kept: int | None,
        pages: Mapping[int, bytes],
        truncate_to: int | None,
    ) -> bytes:
        """Write the changed children of an inner node, and return the node's new content."""
        node = bytearray(self._node(level, index, reference))
        kept_node = None if kept is None else self._node(level, index, kept)
        child_shift = _CHILD_BITS * (level - 1)
        pages_by_child = defaultdict[int, dict[int, bytes]](dict)
        for number, content in pages.items():
            pages_by_child[number >> child_shift][number] = content
        if truncate_to is not None:
            last_child = (truncate_to - 1) >> child_shift
            remaining = last_child + 1 - index * _CHILDREN
            del node[remaining * _REFERENCE_BYTES :]
            if level > 1 and 0 < remaining <= _CHILDREN:
                pages_by_child.setdefault(last_child, {})  # the end of the file is inside it
        for child, child_pages in pages_by_child.items():
            child_reference = self._write(
                level - 1,
                child,
                _child_reference(node, child),
                None if kept_node is None else _child_reference(kept_node, child),
                child_pages,
                truncate_to,
            )
            start = child % _CHILDREN * _REFERENCE_BYTES
            if len(node) < start:  # pad no further, because stripping zeros is slow
                node = node.ljust(start, b"\0")
            node[start : start + _REFERENCE_BYTES] = child_reference.to_bytes(
                _REFERENCE_BYTES, "little"
            )
        return bytes(node).rstrip(b"\0")

    def _node(self, level: int, index: int, reference: int) -> bytes:
        node = self._nodes.get(reference) if reference else b""
        if node is None:
            node = self._load(level, index, reference)
            self._remember(reference, node)
        return node

    def _remember(self, reference: int, node: bytes) -> None:
        if len(self._nodes) >= _CACHED_NODES_MAX:
            self._nodes.clear()
        self._nodes[reference] = node

    def _load(self, level: int, index: int, reference: int) -> bytes:
        key = _row_key(level, index, reference)
        try:
            row = self._execute(
                "select cast(content as blob) from blocks where key = ?", (key,)
            ).fetchone()
        except sqlite3.DatabaseError as error:
            if not is_corruption(error):
                raise
            row = None
        if row is None or _checksum(level, index, row[0] or b"") != reference & ~1:
            name = f"the checksum block {level}.{index}" if level else f"page {index}"
            raise PageDamaged(f"{name} of this host's copy of the database is damaged")
        content: bytes = row[0]
        return content


def _child_reference(node: bytes | bytearray, child_index: int) -> int:
    """Return a reference from an inner node, which is stored without its trailing zeros."""
    start = child_index % _CHILDREN * _REFERENCE_BYTES
    return int.from_bytes(node[start : start + _REFERENCE_BYTES], "little")


def _checksum(level: int, index: int, content: bytes) -> int:
    """Return a block's reference without its lowest bit. It is never 0."""
    return xxh3_64_intdigest(content, _row_key(level, index, 0)) & ~1 | 2


def _row_key(level: int, index: int, reference: int) -> int:
    """Return the key of a block's row. Pages come last, so that a growing file appends rows."""
    return ((_ROOT_LEVEL - level) * PAGES_MAX + index) << 1 | reference & 1
