"""State machines that keep their state in their own files.

- `machine`: their public interface, and `hooks`: what Leto's own machines can customize
- `adapter`: runs such a machine in a node, and `directory`: sets up its files
- `background_thread`: a thread for slow work
"""
