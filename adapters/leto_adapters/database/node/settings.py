"""The arguments that describe a host's node, and their translation for `replicate`."""

import hashlib
import json
import os
import re
import secrets
import socket
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any, Final, TypedDict, Unpack

import attrs

from leto.raft import Config
from leto.raft.config import with_defaults
from leto.server.settings import InvalidSettings
from leto_adapters.database.node.users import UserKey
from leto_adapters.database.storage.machine import PageMachine
from leto_adapters.network.certificates import AuthClients, Tls, TlsFiles
from leto_adapters.replicated import replicate
from leto_adapters.replicated.arguments import DISK_RAFT_CONFIG
from leto_adapters.replicated.disk_node import DiskNode
from leto_adapters.replicated.startup import ARCHIVE_KEEP
from leto_adapters.runtime.directory import create_durably, sync_directory
from leto_adapters.runtime.disk import sync_descriptor
from leto_adapters.version import running_version

_RECORD_FILE: Final = "node.json"


class NodeArguments(TypedDict, total=False):
    """The keyword arguments that describe a node; see `connect`."""

    address: str | None
    peers: str | Sequence[str]
    advertise: str | None
    name: str | None
    secret: str | None
    tls: Tls | None
    initial: str | os.PathLike[str] | None
    config: Config | None
    http: str | None
    archive: str | os.PathLike[str] | None
    archive_keep: str | None


@attrs.frozen(kw_only=True)
class NodeSettings:
    """A node's directory, and the values of `NodeArguments`."""

    directory: Path
    address: str | None = None
    peers: tuple[str, ...] = ()
    advertise: str | None = None
    name: str | None = None
    secret: str | None = attrs.field(default=None, repr=False)
    tls: Tls | None = attrs.field(default=None, eq=False)
    initial: Path | None = attrs.field(default=None, eq=False)
    config: Config | None = None
    http: str | None = None
    archive: Path | None = None
    archive_keep: str = ARCHIVE_KEEP

    @classmethod
    def of(
        cls, directory: str | os.PathLike[str], **arguments: Unpack[NodeArguments]
    ) -> "NodeSettings":
        """Return the settings, or raise `InvalidSettings` if `directory` or `peers` is invalid."""
        path: object = directory
        if not isinstance(path, str | os.PathLike) or os.fspath(path) in {"", ":memory:"}:
            raise InvalidSettings(f"directory={directory!r}: it must be the path of a directory")
        peers: object = arguments.get("peers") or ()
        peers = peers.split(",") if isinstance(peers, str) else peers
        if not isinstance(peers, Sequence) or not all(isinstance(peer, str) for peer in peers):
            raise InvalidSettings(f"peers={peers!r:.200}: it must be a list of addresses")
        return cls(
            directory=Path(directory).resolve(),
            address=arguments.get("address") or None,
            peers=tuple(peer.strip() for peer in peers if peer.strip()),
            advertise=arguments.get("advertise") or None,
            name=arguments.get("name") or None,
            secret=arguments.get("secret") or None,
            tls=arguments.get("tls"),
            initial=_optional_path("initial", arguments.get("initial")),
            config=arguments.get("config"),
            http=arguments.get("http") or None,
            archive=_optional_path("archive", arguments.get("archive")),
            archive_keep=arguments.get("archive_keep") or ARCHIVE_KEEP,
        )

    def encode(self) -> str:
        """Return the settings as JSON, for the node's process."""
        values = attrs.asdict(self, recurse=False)
        if self.config is not None:
            values["config"] = attrs.asdict(with_defaults(self.config, DISK_RAFT_CONFIG))
        if self.tls is not None:
            files = self.tls.files
            values["tls"] = attrs.asdict(files) | {"auth_clients": files.auth_clients.value}
        return json.dumps(values, default=lambda path: str(Path(path).absolute()))

    @classmethod
    def decode(cls, text: str) -> "NodeSettings":
        """Return what `encode` has encoded, with the certificates loaded from their files."""
        values: dict[str, Any] = json.loads(text)
        if values["config"] is not None:
            values["config"] = Config(**values["config"])
        if (files := values["tls"]) is not None:
            files |= {name: Path(files[name]) for name in ("certificate", "key", "authority")}
            files["auth_clients"] = AuthClients(files["auth_clients"])
            values["tls"] = Tls(TlsFiles(**files))
        return cls.of(**values)

    def user_key(self) -> UserKey:
        """Return the key of the processes that have these settings, this release and this user."""
        # Containers may mount the directory in different places.
        settings = attrs.evolve(self, directory=Path("/"), peers=tuple(sorted(self.peers)))
        return UserKey(
            self.address is not None,
            _digest(running_version()),
            _digest(f"{os.geteuid()} {settings.encode()}"),
        )

    @property
    def is_only_directory(self) -> bool:
        """True if these settings leave it to others how the node runs."""
        return self == NodeSettings(directory=self.directory)

    def is_satisfied_by(self, running: "NodeSettings") -> bool:
        """Return whether a node with the settings `running` does what these ask for."""
        if self.tls is not None and running.tls is None:
            return False
        return self == running or self.is_only_directory

    def validate(self) -> None:
        """Raise `InvalidSettings` if a node cannot run with these settings."""
        if self.directory.is_file():
            raise InvalidSettings(
                f"{self.directory} is a file: pass a new directory, and this file as initial="
            )
        if self.peers and self.address is None:
            raise InvalidSettings("peers= needs address=, the host:port on which this node listens")
        try:
            self.replicate(PageMachine())
        except InvalidSettings as error:
            raise InvalidSettings(str(error).replace("join=", "peers=")) from None

    @property
    def can_host(self) -> bool:
        """False if the directory's node has an address, and these settings do not name one."""
        return self.address is not None or not self._read_record().get("has_address")

    def replicate(self, machine: PageMachine) -> AbstractAsyncContextManager[DiskNode[PageMachine]]:
        """Return the context that runs the node.

        A node must listen somewhere. Without an address it takes a free port on the loopback
        address, and a secret that nobody knows.
        """
        join = sorted({*self.peers, self.advertise or self.address or ""})
        machine.joins_without_initial = len(join) > 1
        return replicate(
            machine,
            name=self._node_name,
            directory=self.directory,
            address=self.address or _free_loopback_address(),
            advertise=self.advertise,
            join=join if len(join) > 1 else None,
            secret=self.secret if self.address else secrets.token_hex(),
            tls=self.tls,
            initial=self.initial,
            config=self.config,
            patience_s=None,
            http=self.http,
            archive=self.archive,
            archive_keep=self.archive_keep,
        )

    def record(self) -> None:
        """Store the node's name, which must outlast a change of its address."""
        record = {"name": self._node_name, "has_address": self.address is not None}
        if record != self._read_record():
            create_durably(self.directory)
            partial = self.directory / f"{_RECORD_FILE}.{os.getpid()}.partial"
            with partial.open("w") as file:
                json.dump(record, file)
                file.flush()
                sync_descriptor(file.fileno())
            partial.replace(self.directory / _RECORD_FILE)
            sync_directory(self.directory)

    @property
    def _node_name(self) -> str:
        name = self.name or self._read_record().get("name")
        return name if isinstance(name, str) else _name_for(self.advertise or self.address)

    def _read_record(self) -> dict[str, object]:
        try:
            return dict(json.loads((self.directory / _RECORD_FILE).read_bytes()))
        except (OSError, ValueError, TypeError):
            return {}


def _optional_path(name: str, value: object) -> Path | None:
    if not value:
        return None
    if not isinstance(value, str | os.PathLike):
        raise InvalidSettings(f"{name}={value!r:.200}: it must be a path")
    return Path(value).absolute()  # `resolve` would wait for an archive's file system that hangs


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def _name_for(address: str | None) -> str:
    return "local" if address is None else re.sub(r"[^\w.-]+", "-", str(address)).strip("-")[-64:]


def _free_loopback_address() -> str:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{probe.getsockname()[1]}"
