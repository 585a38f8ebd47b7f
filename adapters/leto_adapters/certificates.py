"""The TLS settings of a node, for programs that embed one."""

from leto_adapters.network.certificates import AuthClients, Tls, TlsFiles, TlsUnusable

__all__ = ["AuthClients", "Tls", "TlsFiles", "TlsUnusable"]
