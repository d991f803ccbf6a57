"""A program that writes blocks to a data directory, which the instance cannot do itself because it serves these files.

Its argument is the directory. Each line of its input has a file, the start and the end of a block, and the block's first
bytes in hexadecimal; the rest becomes zero. A file grows to at least that end. It needs no sync, because the next
start would repeat the writes.
"""

import os
import sys
from itertools import groupby
from pathlib import Path


def main() -> None:
    os.chdir(sys.argv[1])
    os.umask(0o077)
    owner = Path().stat()
    for name, blocks in groupby((line.split(",") for line in sys.stdin), key=lambda block: block[0]):
        (path := Path(name)).parent.mkdir(parents=True, exist_ok=True)
        path.touch()
        for each in (path, *path.parents):
            os.chown(each, owner.st_uid, owner.st_gid)
        with path.open("r+b", buffering=0) as file:
            for _, start, end, content in blocks:
                os.pwrite(
                    file.fileno(), bytes.fromhex(content).ljust(int(end) - int(start), b"\0"), int(start)
                )
                if file.seek(0, os.SEEK_END) < int(end):
                    file.truncate(int(end))


if __name__ == "__main__":
    main()
