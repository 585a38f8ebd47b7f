"""FUNCTION and FCALL: libraries of functions that the cluster keeps.

Responsible for which libraries there are, and for the words of FUNCTION. A library is kept as its
source; what it registers follows from that, the same on every node. For each call
the library registers its functions anew: its variables last for one call.
"""

from collections.abc import Iterator, Mapping
from functools import partial
from typing import Final, TypeAlias

from leto.kv import errors
from leto.kv.commands.table import Command, help_or_error
from leto.kv.errors import CommandError
from leto.kv.generic.dumps import decode_library_dump, dump_libraries
from leto.kv.generic.glob import filter_by_glob
from leto.kv.lua import FunctionInfo, Sandbox, check_name, compile_script, register_functions
from leto.kv.lua.interpreter import Interpreter
from leto.kv.lua.sandbox import LIBRARY_CHUNK_NAME
from leto.kv.lua.script_cache import SourceCache
from leto.kv.lua.scripts import Execute, ScriptContext, apply_flags, read_key_count
from leto.kv.storage.databases import LIBRARIES_DB, Databases
from leto.resp import OK, ErrorReply, MapReply, Reply, Request, SetReply, Simple
from leto.resp.inline import split_inline
from leto.steps import Incremental

_SourcesByName: TypeAlias = Mapping[bytes, bytes]
"""The sources of libraries, by name."""

_ENGINE: Final = b"LUA"

_BAD_KEY_COUNT: Final = ErrorReply("ERR Bad number of keys provided")
_NO_FUNCTION: Final = ErrorReply("ERR Function not found")
_NO_LIBRARY: Final = ErrorReply("ERR Library not found")
_WRITE_FLAG_IN_READ_ONLY_CALL: Final = ErrorReply(
    "ERR Can not execute a script with write flag using *_ro command."
)


class Libraries:
    """The libraries of one machine.

    Args:
        databases: which their functions change; their sources are kept there, too.
        sandbox: runs them.
    """

    def __init__(self, databases: Databases, sandbox: Sandbox) -> None:
        self._databases = databases
        self._sandbox = sandbox
        self._sources = SourceCache(databases, LIBRARIES_DB)

    def run(
        self,
        number: int,
        command: Command,
        arguments: Request,
        stamp_ms: int,
        execute: Execute,
        *,
        is_legacy_script: bool,
    ) -> Reply | Incremental[Reply]:
        """Answer FUNCTION, or FCALL and FCALL_RO, for a client whose database has that number."""
        if command.name == "function":
            return self._run_function_subcommand(arguments)
        wanted = arguments[1].lower()
        found = [
            one for one in _iter_functions(self._sources.get_all()) if one[0].lower() == wanted
        ]
        if not found:
            return _NO_FUNCTION
        key_count = read_key_count(arguments, _BAD_KEY_COUNT)
        ((name, function, source),) = found
        may_write = b"no-writes" not in function.flags
        is_read = not is_legacy_script and self._databases.script_record is None
        if may_write and (command.name == "fcall_ro" or is_read):
            return _WRITE_FLAG_IN_READ_ONLY_CALL
        execute = apply_flags(self._databases, execute, function.flags)
        keys, rest = arguments[3 : 3 + key_count], arguments[3 + key_count :]
        running = ScriptContext(
            self._databases,
            number,
            stamp_ms,
            execute,
            may_write=may_write,
            is_legacy_script=is_legacy_script,
        )
        compiled = compile_script(_strip_shebang(source), LIBRARY_CHUNK_NAME)
        assert not isinstance(compiled, ErrorReply), "a library that fails is not kept"
        run = partial(
            self._sandbox.run,
            Interpreter.run_function,
            compiled,
            (name, stamp_ms, keys, rest, running),
            is_legacy_script=is_legacy_script,
        )
        return running.run(self._sandbox, run)

    def is_read_only(self, arguments: Request) -> bool:
        """Whether the function of an FCALL says that it writes nothing."""
        wanted = arguments[1].lower()
        found = [
            one
            for name, one, _ in _iter_functions(self._sources.get_all())
            if name.lower() == wanted
        ]
        return bool(found) and b"no-writes" in found[0].flags

    def counts(self) -> dict[str, int]:
        """How many libraries and functions there are."""
        sources = self._sources.get_all()
        functions = len(list(_iter_functions(sources)))
        return {"number_of_functions": functions, "number_of_libraries": len(sources)}

    def _run_function_subcommand(self, arguments: Request) -> Reply:
        """FUNCTION with its subcommand and that one's arguments."""
        subcommand, words = arguments[1].upper(), arguments[2:]
        match subcommand, words:
            case b"LOAD", (*options, source):
                return self._load(options, source)
            case b"DELETE", (name,):
                return OK if self._sources.remove(name) else _NO_LIBRARY
            case b"LIST", _:
                return self._list(words)
            case b"STATS", ():
                return self._stats()
            case b"KILL", ():
                return ErrorReply("NOTBUSY No scripts in execution right now.")
            case b"FLUSH", () | (_,):
                if words and words[0].upper() not in {b"ASYNC", b"SYNC"}:
                    return ErrorReply("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")
                self._sources.clear()
                return OK
            case b"DUMP", ():
                return dump_libraries(
                    self._sources.get_all().values(), self._databases.command_level
                )
            case b"RESTORE", (payload, *policy) if len(policy) <= 1:
                return self._restore(payload, policy[0].upper() if policy else b"APPEND")
            case ((b"RESTORE" | b"FLUSH"), (_, *_)):
                return errors.wrong_subcommand("function", arguments[1])
        return help_or_error(arguments)

    def _load(self, options: list[bytes], source: bytes) -> Reply:
        for option in options:
            if option.upper() != b"REPLACE":
                return ErrorReply(f"ERR Unknown option given: {_format_arg(option)}")
        sources = self._sources.get_all()
        name = _parse_library_name(source)
        if name in sources and not options:
            return ErrorReply(f"ERR Library '{_format_arg(name)}' already exists")
        self._validate_libraries({name: source}, sources)
        self._sources.store(name, source)
        return name

    def _restore(self, payload: bytes, policy: bytes) -> Reply:
        if policy not in {b"FLUSH", b"APPEND", b"REPLACE"}:
            return ErrorReply(
                "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE."
            )
        restored = decode_library_dump(payload, self._databases.command_level)
        if restored is None:
            return errors.NOT_A_DUMP
        sources = self._sources.get_all() if policy != b"FLUSH" else {}
        added: dict[bytes, bytes] = {}
        for source in restored:
            name = _parse_library_name(source)
            if name in added or (name in sources and policy == b"APPEND"):
                return ErrorReply(f"ERR Library {_format_arg(name)} already exists")
            added[name] = source
        self._validate_libraries(added, sources)
        if policy == b"FLUSH":
            self._sources.clear()
        for name, source in added.items():
            self._sources.store(name, source)
        return OK

    def _validate_libraries(self, added: _SourcesByName, sources: _SourcesByName) -> None:
        """Make sure that these libraries can be added to the others, in place of those with their names."""
        others = {name: source for name, source in sources.items() if name not in added}
        taken = {name.lower() for name, _, _ in _iter_functions(others)}
        is_leader = self._databases.script_record is not None
        for code in map(_strip_shebang, added.values()):
            rejection = self._sandbox.check_library(code) if is_leader else None
            functions = rejection or register_functions(code)
            if isinstance(functions, ErrorReply):
                raise CommandError(functions)
            for name in functions:
                if name.lower() in taken:
                    raise CommandError(
                        ErrorReply(f"ERR Function {_format_arg(name)} already exists")
                    )
            taken |= {name.lower() for name in functions}

    def _list(self, words: Request) -> Reply:
        """LIST [LIBRARYNAME pattern] [WITHCODE]."""
        pattern, with_code = None, False
        rest = iter(words)
        for word in rest:
            if word.upper() == b"WITHCODE" and not with_code:
                with_code = True
            elif word.upper() == b"LIBRARYNAME" and pattern is None:
                pattern = next(rest, None)
                if pattern is None:
                    return ErrorReply("ERR library name argument was not given")
            else:
                return ErrorReply(f"ERR Unknown argument {_format_arg(word)}")
        sources = self._sources.get_all()
        names = filter_by_glob(pattern, sources) if pattern is not None else sources
        return tuple(
            [_describe_library(name, sources[name], with_code=with_code) for name in names]
        )

    def _stats(self) -> Reply:
        known = self.counts()
        counts: dict[bytes, Reply] = {
            b"libraries_count": known["number_of_libraries"],
            b"functions_count": known["number_of_functions"],
        }
        engines = MapReply.of({_ENGINE: MapReply.of(counts)})
        return MapReply.of({b"running_script": None, b"engines": engines})


def _iter_functions(sources: _SourcesByName) -> Iterator[tuple[bytes, FunctionInfo, bytes]]:
    """List the functions of libraries that are kept: name, what is known of it, source."""
    for source in sources.values():
        functions = register_functions(_strip_shebang(source))
        assert not isinstance(functions, ErrorReply), "a library that fails is not kept"
        for name, function in functions.items():
            yield name, function, source


def _parse_library_name(source: bytes) -> bytes:
    """Read a library's name in its first line: #!lua name=library."""
    if not source.startswith(b"#!"):
        raise CommandError(ErrorReply("ERR Missing library metadata"))
    line, end, _ = source.partition(b"\n")
    words = split_inline(line)
    if not end or not words:
        raise CommandError(ErrorReply("ERR Invalid library metadata"))
    name = None
    for word in words[1:]:
        if not word.lower().startswith(b"name="):
            raise CommandError(ErrorReply(f"ERR Invalid metadata value given: {_format_arg(word)}"))
        if name is not None:
            raise CommandError(
                ErrorReply("ERR Invalid metadata value, name argument was given multiple times")
            )
        name = word[len(b"name=") :]
    if name is None:
        raise CommandError(ErrorReply("ERR Library name was not given"))
    rejection = check_name(name)
    if rejection is not None:
        raise CommandError(ErrorReply(f"ERR {rejection}"))
    engine = words[0].removeprefix(b"#!")
    if engine.upper() != _ENGINE:
        raise CommandError(ErrorReply(f"ERR Engine '{_format_arg(engine)}' not found"))
    return name


def _strip_shebang(source: bytes) -> bytes:
    """The source without its first line, which still counts."""
    return source[source.index(b"\n") :]


def _describe_library(name: bytes, source: bytes, *, with_code: bool) -> Reply:
    functions = [
        MapReply.of(
            {
                b"name": function_name,
                b"description": function.description,
                b"flags": SetReply(tuple([Simple(flag.decode()) for flag in function.flags])),
            }
        )
        for function_name, function, _ in _iter_functions({name: source})
    ]
    parts: dict[bytes, Reply] = {
        b"library_name": name,
        b"engine": _ENGINE,
        b"functions": tuple(functions),
    }
    return MapReply.of({**parts, b"library_code": source} if with_code else parts)


def _format_arg(word: bytes) -> str:
    return word.decode("utf-8", "surrogateescape")
