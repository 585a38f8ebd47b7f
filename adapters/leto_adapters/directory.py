"""The locked data directory of a node, for programs with their own driver."""

from leto_adapters.runtime.directory import DataDirectory, DirectoryInUse, DirectoryUnusable

__all__ = ["DataDirectory", "DirectoryInUse", "DirectoryUnusable"]
