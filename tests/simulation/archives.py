"""`python -m tests.simulation.archives`: the earlier name of the backup simulation's command."""

import sys

from tests.simulation import backups
from tests.simulation.command_line import main

if __name__ == "__main__":
    sys.exit(main(backups.simulate, "backups", backups.__doc__))
