"""The error message when the kernel restricts user namespaces."""

import pytest

from db_instance.mount.mounting import why_no_user_namespace


@pytest.mark.parametrize(
    ("apparmor", "clone", "advice"),
    [
        (1, 1, "sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0"),
        (0, 0, "sudo sysctl -w kernel.unprivileged_userns_clone=1"),
        (0, 1, "run as root"),
    ],
)
def test_the_error_names_the_sysctl_that_is_in_the_way(tmp_path, apparmor, clone, advice):
    (tmp_path / "kernel").mkdir()
    (tmp_path / "kernel/apparmor_restrict_unprivileged_userns").write_text(f"{apparmor}\n")
    (tmp_path / "kernel/unprivileged_userns_clone").write_text(f"{clone}\n")
    assert advice in why_no_user_namespace(tmp_path)
