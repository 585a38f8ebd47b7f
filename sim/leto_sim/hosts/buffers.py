"""Access to a buffer that a program passes to a system call."""

from collections.abc import Buffer


def bytes_view(buffer: Buffer) -> memoryview:
    """Return a flat view of a buffer's bytes. Use it, and each slice that you pass on, in `with`.

    Otherwise the traceback of a failed call keeps the view, and the program gets `BufferError` if
    it resizes its `bytearray` while it handles the error.
    """
    with memoryview(buffer) as view:
        return view.cast("B") if view.nbytes else memoryview(bytearray())
