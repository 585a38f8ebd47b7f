"""The file operations of the write-ahead log, for programs with their own driver."""

from leto_adapters.runtime.disk import Files

__all__ = ["Files"]
