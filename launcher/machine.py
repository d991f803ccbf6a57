"""`python -m launcher.machine`: the agent, which runs all processes of one machine."""

import sys

from launcher.command_lines import argument_parser
from launcher.fork_server import ForkServer
from runtime.data_directory import DataDirectory


def main() -> int:
    args = argument_parser("launcher.machine", __doc__).parse_args()
    fork_server = ForkServer()  # it imports the services while this process imports the agent
    # structlog imports rich if it can, for a renderer that we do not use. That costs 5 MiB which no fork shares.
    sys.modules["rich"] = None  # type: ignore[assignment]
    from launcher.agent import EXPECTED_ERRORS, Agent
    from launcher.local_processes import ProcessSupervisor
    from runtime import lifecycle, logs

    logs.configure(args.dir / "log" / f"{args.id}.log")
    folder = DataDirectory(args.dir.parent)
    try:
        with folder.lock("machine.lock", wait=False):
            return lifecycle.run(lambda stop: Agent(folder, ProcessSupervisor(folder, fork_server)).run(stop))
    except EXPECTED_ERRORS as error:
        print(f"{args.id}: {error}", file=sys.stderr)
        return 1


if __name__ == "__main__":
    sys.exit(main())
