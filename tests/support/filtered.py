"""Run a program as systemd does with `SystemCallFilter=` and `MemoryDenyWriteExecute=`.

Usage: `python filtered.py ALLOWED PROGRAM [ARGUMENT ...]`. ALLOWED lists system calls, separated by
spaces. Every other system call fails with EPERM.
"""

import ctypes
import errno
import mmap
import os
import sys

ALLOW = 0x7FFF0000
REFUSE = 0x00050000 | errno.EPERM
EQUAL_WHERE_MASKED = 7
WRITES, EXECUTES = mmap.PROT_WRITE, mmap.PROT_EXEC
# What protection `mmap` and `mprotect`, whose third argument it is, may give to memory.
PROTECTIONS = {"mmap": [0, WRITES, EXECUTES], "mprotect": [0, WRITES], "pkey_mprotect": [0, WRITES]}


class Comparison(ctypes.Structure):
    _fields_ = (
        ("argument", ctypes.c_uint),
        ("operator", ctypes.c_int),
        ("mask", ctypes.c_uint64),
        ("value", ctypes.c_uint64),
    )


def main():
    library = ctypes.CDLL("libseccomp.so.2")
    library.seccomp_init.restype = ctypes.c_void_p
    rules = ctypes.c_void_p(library.seccomp_init(ctypes.c_uint32(REFUSE)))
    for name in sys.argv[1].split():
        number = library.seccomp_syscall_resolve_name(name.encode())
        if number < 0:
            continue  # of another processor
        for protection in PROTECTIONS.get(name, [None]):
            comparisons = (
                []
                if protection is None
                else [Comparison(2, EQUAL_WHERE_MASKED, WRITES | EXECUTES, protection)]
            )
            array = (Comparison * len(comparisons))(*comparisons)
            failure = library.seccomp_rule_add_array(
                rules, ctypes.c_uint32(ALLOW), number, len(comparisons), array
            )
            assert failure == 0, (name, failure)
    assert library.seccomp_load(rules) == 0
    os.execv(sys.argv[2], sys.argv[2:])


if __name__ == "__main__":
    main()
