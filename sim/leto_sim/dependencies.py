"""The error for a missing third-party package, which only `leto[sim]` installs."""

import sys


def missing_dependency_error(error: ModuleNotFoundError) -> ModuleNotFoundError:
    """Return an error that explains how to install a missing third-party package.

    If the missing module is unknown, or is part of Leto or of Python, return `error` unchanged.
    """
    package = (error.name or "").partition(".")[0]
    if package in {"", "leto", "leto_sim"} or package in sys.stdlib_module_names:
        return error
    return ModuleNotFoundError(
        f"the package {package} is missing: in a checkout of Leto, run"
        " `pip install '.[sim]'` or `make .venv/test.stamp`",
        name=package,
    )
