"""Starts the control plane: `python -m control_plane --dir DIR [--machine DIR]`."""

import sys

from control_plane.config import parse


def main() -> int:
    config = parse()
    from control_plane.service import run  # after --help, because it is slow to import
    from runtime.system.memory import postpone_full_collections

    postpone_full_collections()
    return run(config)


if __name__ == "__main__":
    sys.exit(main())
