"""What operators and their tools read of a node over HTTP, with `-http`.

Reading order: `status_document` (what is told), `metrics` (the same for Prometheus), `server` (the
port), and the page: `page.html`, `page.css`, `page.js`.
"""

from leto_adapters.http.server import HttpPort

__all__ = ["HttpPort"]
