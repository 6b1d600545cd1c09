"""The processes of nodes, as the operating system shows them."""

import os
import pathlib


def is_gone(pid: int) -> bool:
    """Whether a process has given back its data folder and its ports."""
    try:
        # Until its parent has looked, a dead process is a zombie; what it has is free
        # only when its last thread has ended, too.
        state = pathlib.Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0]
        return state == "Z" and len(os.listdir(f"/proc/{pid}/task")) <= 1
    except (FileNotFoundError, ProcessLookupError):
        return True
