"""A PostgreSQL primary with two standbys, either of which confirms each commit, as in Raft."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from benchmarks.support.client import HOST
from benchmarks.support.processes import Failure, free_ports
from benchmarks.support.relay import delayed_ports

_USER_FOR_ROOT = "nobody"  # PostgreSQL refuses to run as root


@contextmanager
def three_servers(
    programs: Path, parent: Path | None, round_trip_ms: float, sql: str
) -> Iterator[Sequence[str]]:
    """Run the servers and execute `sql`; yield the URL with which each host reaches the primary."""
    ports, user = free_ports(3), _USER_FOR_ROOT if os.geteuid() == 0 else None
    with ExitStack() as stack:
        root = stack.enter_context(tempfile.TemporaryDirectory(dir=parent))
        if user is not None:
            shutil.chown(root, user)
        [far_port] = stack.enter_context(delayed_ports(ports[:1], round_trip_ms))
        near, far = (f"postgresql://bench@{HOST}:{port}/postgres" for port in (ports[0], far_port))

        def run(program: str, *arguments: str) -> None:
            command = [programs.resolve() / program, *arguments]
            done = subprocess.run(command, cwd=root, user=user, capture_output=True, check=False)  # noqa: S603
            if done.returncode:
                raise Failure(f"{program} has failed: {done.stderr.decode()}")

        for port in ports:
            data = f"--pgdata={port}"
            if port == ports[0]:
                run("initdb", data, "--no-sync", "--username=bench", "--auth=trust")
            else:
                run("pg_basebackup", data, "--dbname", far, "--write-recovery-conf", "-c", "fast")
            options = f"-h {HOST} -p {port} -k '' -c synchronous_standby_names='ANY 1 (*)'"
            run("pg_ctl", "start", data, f"--log={port}.log", "--options", options)
            stack.callback(run, "pg_ctl", "stop", data, "--mode=immediate")
        run("psql", near, "--command", sql)
        yield near, far, far
