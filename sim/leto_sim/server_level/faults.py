"""The faults of server-level runs, re-exported from `leto_sim.faults`."""

from leto_sim.faults import *  # noqa: F403
