"""The way from a method call to a node and back, which hosts and clients share.

- `handle`: waits for a leader and for the result of a request
- `caller`: turns method calls into log entries, and their results into return values
- `log_time`: the log's current time
"""
