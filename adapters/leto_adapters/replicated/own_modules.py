"""The import of a module that defines the class of a stored value.

A program may import a class lazily, or in a command's body, which only the leader runs. Other nodes
and later processes learn the module's name from the data. Data must not make a node run arbitrary
code, so they import only the program's own source, and standard modules whose import has no side
effects. They never import a module that is meant to run as a script.
"""

import sys
from collections.abc import Iterable
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

from leto.replicated import NotPlain
from leto.replicated.tagged import IMPORTERS

_SCRIPTS = ("__main__", "__mp_main__")
_LIBRARIES = sys.stdlib_module_names | {"leto", "leto_adapters", "leto_sim"}
# The standard modules with enums, named tuples or exceptions that programs store. The modules of
# Leto's other value types, such as `decimal`, are always loaded.
_STANDARD_MODULES = frozenset(
    """
    binascii calendar codecs configparser csv difflib email.errors functools graphlib gzip http
    http.client http.cookies inspect json.decoder lzma platform plistlib pstats queue re sched
    selectors shutil signal socket sqlite3 ssl statistics struct subprocess tarfile tokenize tomllib
    urllib.error urllib.parse urllib.robotparser xml.etree.ElementTree zipfile zlib zoneinfo
    """.split()  # noqa: SIM905 - a list would take a line for each
)
_PROGRAM_CLASSES: dict[str, type] = {}  # one of the replicated classes of each module


def allow_imports(classes: Iterable[type]) -> None:
    """Let stored data import the source of the program that has these classes."""
    _PROGRAM_CLASSES.update({cls.__module__: cls for cls in classes})
    if _import_for_stored_data not in IMPORTERS:
        IMPORTERS.append(_import_for_stored_data)


def _import_for_stored_data(name: str) -> bool:
    if name not in _STANDARD_MODULES:
        return import_own_module(list(_PROGRAM_CLASSES.values()), name)
    _import(name)
    return True


def import_own_module(classes: list[type], name: str) -> bool:
    """Import a module if it belongs to the program that has these classes; return whether it does.

    That is true of the classes' packages, and, unless they are installed, of their neighbours.

    Raises:
        NotPlain: The import has failed.
    """
    parts = name.split(".")
    if parts[0] in _LIBRARIES or any(part in _SCRIPTS or not part.isidentifier() for part in parts):
        return False
    packages = {_package_of(cls.__module__) for cls in classes} - _LIBRARIES
    own_folders = {
        folder
        for package in packages
        for folder in _folders_with(package)
        if not folder.name.endswith("-packages")
    }
    folders = _folders_with(parts[0])
    is_own = bool(folders) and (parts[0] in packages or folders <= own_folders)
    script = Path(getattr(sys.modules.get("__main__"), "__file__", None) or "").resolve()
    if not is_own or any(each.joinpath(*parts).with_suffix(".py") == script for each in folders):
        return False
    _import(name)
    return True


def _import(name: str) -> None:
    try:
        import_module(name)
    except (Exception, SystemExit) as error:
        raise NotPlain(f"the module {name} cannot be imported: {error!r}") from error


def _package_of(module_name: str) -> str:
    """Return a module's top-level name. Under `python -m`, only its spec has the real one."""
    spec = getattr(sys.modules.get(module_name), "__spec__", None)
    return (module_name if spec is None else spec.name).partition(".")[0]


def _folders_with(name: str) -> set[Path]:
    """Return the folders that contain a top-level module or package, without importing it."""
    if (module := sys.modules.get(name)) is not None:
        paths = vars(module).get("__path__") or [vars(module).get("__file__")]
    else:
        spec = find_spec(name)
        paths = [] if spec is None else spec.submodule_search_locations or [spec.origin]
    return {Path(path).parent.resolve() for path in paths if path}
