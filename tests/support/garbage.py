"""A search for reference cycles that Leto's code leaves behind."""

import gc
from contextlib import contextmanager


@contextmanager
def cyclic_garbage():
    """Yield a set. After the block, it names Leto's classes and functions in unreachable cycles."""
    names = set()
    gc.freeze()  # so that the collector looks only at the objects of the block
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        yield names
        gc.collect()
        names.update(
            getattr(garbage, "__qualname__", type(garbage).__name__)
            for garbage in gc.garbage
            if str(getattr(garbage, "__module__", "")).startswith("leto.")
        )
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
        gc.unfreeze()
