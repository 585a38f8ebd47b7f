"""The choice of the event loop for a process that runs nothing but a node."""

import asyncio


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Return a loop of uvloop if that is installed, and otherwise one of asyncio."""
    try:
        import uvloop  # noqa: PLC0415 - an optional dependency
    except ImportError:
        return asyncio.new_event_loop()
    return uvloop.new_event_loop()
