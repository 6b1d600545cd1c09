"""Runs a command for which `prctl(PR_GET_AUXV)` fails, as it does before Linux 6.4. Usage: without_auxv.py COMMAND...

The call returns the address of the vDSO, which Valgrind unmaps, so rustix crashes when it reads there. Its fallback is
/proc/self/auxv, which Valgrind emulates.
"""

import ctypes
import errno
import os
import struct
import sys

PRCTL = {"x86_64": 157, "aarch64": 167}[os.uname().machine]
PR_SET_SECCOMP = 22
PR_SET_NO_NEW_PRIVS = 38
PR_GET_AUXV = 0x41555856
SECCOMP_MODE_FILTER = 2
LOAD = 0x20
JUMP_IF_EQUAL = 0x15
RETURN = 0x06
NUMBER = 0
FIRST_ARGUMENT = 16
FAIL = 0x0005_0000
ALLOW = 0x7FFF_0000
FILTER = [(LOAD, 0, 0, NUMBER), (JUMP_IF_EQUAL, 0, 3, PRCTL), (LOAD, 0, 0, FIRST_ARGUMENT), (JUMP_IF_EQUAL, 0, 1, PR_GET_AUXV),
          (RETURN, 0, 0, FAIL | errno.EINVAL), (RETURN, 0, 0, ALLOW)]

if __name__ == "__main__":
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *it) for it in FILTER))
    program = struct.pack("HP", len(FILTER), ctypes.addressof(code))
    prctl = ctypes.CDLL(None, use_errno=True).prctl
    if prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) or prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, program, 0, 0):
        sys.exit(f"cannot install a seccomp filter: {os.strerror(ctypes.get_errno())}")
    os.execvp(sys.argv[1], sys.argv[1:])
