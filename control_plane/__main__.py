"""Starts the control plane: `python -m control_plane --dir DIR [--local-cluster DIR]`."""

import sys

from control_plane.config import parse
from launcher.fork_server import ForkServer


def main() -> int:
    config = parse()
    # The fork server imports the modules of all services while this process imports those of the control
    # plane.
    fork_server = ForkServer() if config.local_cluster else None
    from control_plane.service import run
    from runtime.system.memory import postpone_full_collections

    postpone_full_collections()
    return run(config, fork_server)


if __name__ == "__main__":
    sys.exit(main())
