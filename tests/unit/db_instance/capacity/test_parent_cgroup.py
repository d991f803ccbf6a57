"""Which cgroup Sixfold uses, and which processes it moves. Ordinary directories replace the kernel's."""

import os
import subprocess
import sys

import pytest

from db_instance.capacity.own_processes import is_ours, names_sixfold
from db_instance.capacity.parent_cgroup import SERVICES, NoCgroup, ParentCgroup, find_parent, prepare_parent


def proc_with(folder, cgroups, *mounts):
    (folder / "cgroup").write_text(cgroups)
    (folder / "mountinfo").write_text("".join(f"1 2 0:3 {each}\n" for each in mounts))
    return folder


def version_2(tmp_path, name="own", **changes):
    """Return the substitute for /proc/self, and the cgroup. A file whose text is None is missing."""
    (own := tmp_path / name).mkdir()
    files = {"type": "domain", "controllers": "cpu io memory", "subtree_control": "", "procs": ""}
    for file, text in (files | changes).items():
        if text is not None:
            (own / f"cgroup.{file}").write_text(text)
    return proc_with(tmp_path, f"0::/{name}\n", f"/ {tmp_path} rw - cgroup2 cgroup2 rw"), own


@pytest.fixture
def ours(tmp_path):
    """The pids of a program called `sixfold`, and of its child."""
    (script := tmp_path / "sixfold").write_text("import os\nos.system('echo $$; read line')")
    with subprocess.Popen([sys.executable, "-S", script], stdin=-1, stdout=-1, text=True) as process:
        yield str(process.pid), process.stdout.readline().strip()


def test_version_1_is_found_beside_an_empty_version_2_and_in_a_container(tmp_path):
    proc = proc_with(
        tmp_path,
        "3:cpuset:/\n2:cpu,cpuacct:/docker/7/inner\n0::/\n",
        "/ /c/unified rw - cgroup2 cgroup2 rw",
        "/ /c/cpuset rw - cgroup cgroup rw,cpuset",
        "/docker/7 /c/cpu ro shared:1 - cgroup cgroup rw,cpu,cpuacct",
    )
    assert (str(find_parent(proc).folder), find_parent(proc).version) == ("/c/cpu/inner", 1)
    with pytest.raises(NoCgroup, match="mounted"):
        find_parent(proc_with(tmp_path, "0::/../outside\n", "/ /c rw - cgroup2 cgroup2 rw"))


@pytest.mark.parametrize("controllers", ["cpu io memory", "cpu"])
def test_delegated_controllers_are_used_unchanged_also_from_the_leaf(tmp_path, controllers):
    proc, own = version_2(tmp_path, subtree_control=controllers, procs="1")
    for path in ("own", f"own/{SERVICES}"):
        (proc / "cgroup").write_text(f"0::/{path}\n")
        assert prepare_parent(proc) == ParentCgroup(own, 2, "memory" in controllers)


def test_own_processes_move_into_the_leaf_and_then_the_controllers_are_delegated(tmp_path, ours):
    proc, own = version_2(tmp_path, procs=ours[1])
    (own / SERVICES).mkdir()
    prepare_parent(proc)
    assert (own / SERVICES / "cgroup.procs").read_text() == ours[1]
    assert (own / "cgroup.subtree_control").read_text() == "+cpu +memory"
    assert (own / SERVICES / "cpu.weight").read_text() == "1000"


@pytest.mark.parametrize(
    ("files", "why"),
    [
        ({"procs": "{ours}\n{other}"}, r"\(pid \d+\) shares"),
        ({"procs": "0"}, "another process shares"),  # it is in another PID namespace
        ({"controllers": "cpuset memory"}, "`cpu` is not delegated"),
        ({"type": None}, "lacks `cpu`"),  # the machine's root
        ({"name": "db.service"}, "Delegate=yes"),
    ],
)
def test_a_cgroup_that_is_not_ours_alone_stays_unchanged(tmp_path, ours, files, why):
    if "name" in files and os.geteuid() != 0:
        pytest.skip("a unit that a user owns is delegated")
    files = {key: text and text.format(ours=ours[0], other=os.getpid()) for key, text in files.items()}
    proc, own = version_2(tmp_path, **files)
    with pytest.raises(NoCgroup, match=why):
        prepare_parent(proc)
    assert not (own / SERVICES).exists() and not (own / "cgroup.subtree_control").read_text()


def test_processes_are_also_known_from_the_user_namespace_of_an_instance_without_root(ours):
    inside = ["unshare", "--user", "--map-current-user"]
    if subprocess.run([*inside, "true"]).returncode:
        pytest.skip("needs user namespaces")
    check = f"from db_instance.capacity.own_processes import is_ours; assert all(map(is_ours, {list(ours)}))"
    subprocess.run([*inside, sys.executable, "-c", check], check=True)


def test_processes_are_known_by_what_python_runs_and_by_their_ancestors(ours):
    assert all(map(is_ours, ours))
    for line in (
        "-P -m launcher.fork_server 5",
        "-m sixfold._parts.api",
        "-P /usr/bin/sixfold up",
        "-m container",
    ):
        assert names_sixfold(line.split())
    for line in ("", "-m pytest sixfold", "app.py -m api", "-c sixfold", "-m apis", "/sixfold/app.py"):
        assert not names_sixfold(line.split())
    with subprocess.Popen(["sh", "-s", "sixfold"], stdin=-1) as other:
        assert not is_ours(str(other.pid))
