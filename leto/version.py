"""Leto's version number. The build reads this file by itself, so it must contain nothing else.

Between releases, the number is that of the next release, followed by `.dev0`.
"""

from typing import Final

NUMBER: Final = "0.14.0.dev0"
