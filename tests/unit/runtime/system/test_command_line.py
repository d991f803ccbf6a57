"""A process hides the secrets among its arguments."""

import subprocess
import sys

_PROCESS = """
import sys
from runtime.system.command_line import hide_secret_arguments
hide_secret_arguments()
print(open("/proc/self/cmdline").read().partition("\\0")[2].replace("\\0", " ").strip())
print(*sys.argv[1:])
"""


def test_other_users_see_no_setting_and_no_key(tmp_path):
    given = (
        "--id a --set a.b=x=y --set=c=secret -c d=1 --set e= --access-key id:secret --master-key-command=echo"
    )
    (script := tmp_path / "script.py").write_text(_PROCESS)
    shown, kept = subprocess.check_output([sys.executable, script, *given.split()], text=True).splitlines()
    assert (
        shown
        == f"{script} --id a --set a.b=* --set=c=* -c d=* --set e= --access-key * --master-key-command=*"
    )
    assert kept == given
