"""A node's HTTP port (`-http`): a status page, health checks and Prometheus metrics.

`status_document` collects the node's status, `metrics` exposes it to Prometheus, and `server`
handles the requests. The status page consists of `page.html`, `page.css` and `page.js`.
"""

from leto_adapters.http.server import HttpPort

__all__ = ["HttpPort"]
