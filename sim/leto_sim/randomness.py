"""The released import path of `stream`, which is defined in `leto_sim.world.randomness`."""

from leto_sim.world.randomness import stream

__all__ = ["stream"]
