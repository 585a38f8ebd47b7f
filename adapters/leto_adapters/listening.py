"""The error for an address on which a node cannot listen."""

from leto_adapters.network.listening import CannotListen

__all__ = ["CannotListen"]
