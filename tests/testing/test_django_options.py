"""One suite with every option of pytest-django's database fixtures has the same results with and without the plugin."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from sixfold.testing import Cluster

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

_FILES = {
    "pytest.ini": "[pytest]\nDJANGO_SETTINGS_MODULE = settings\npythonpath = .\n",
    "settings.py": """
import os, urllib.parse
url = urllib.parse.urlsplit(os.environ["URL"])
SECRET_KEY, STATIC_URL, ROOT_URLCONF = "unused", "/static/", "shop.urls"
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "shop"]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
address = {"HOST": url.hostname, "PORT": url.port, "USER": url.username, "NAME": "real"}
default = {"ENGINE": f"django.db.backends.{url.scheme}", **address, "TEST": eval(os.environ.get("TEST", "{}"))}
DATABASES = {"default": default, "replica": {**default, "TEST": {"MIRROR": "default"}}}
""",
    "conftest.py": """
import os, pytest
from django.conf import settings
pytest_plugins = os.environ["PLUGINS"].split()

@pytest.fixture(scope="session")
def sixfold_options():
    return ["--copies", "1"]

@pytest.fixture(scope="session")
def django_db_modify_db_settings(django_db_modify_db_settings):
    settings.DATABASES["default"]["TIME_ZONE"] = "Asia/Tokyo"

@pytest.fixture(scope="session")
def django_db_setup(django_db_setup, django_db_blocker):
    from shop.models import Item
    with django_db_blocker.unblock():
        Item.objects.get_or_create(name="loaded")
""",
    "shop/__init__.py": "",
    "shop/models.py": "from django.db import models\nclass Item(models.Model):\n    name = models.TextField()\n",
    "shop/urls.py": """
from django.http import HttpResponse
from django.urls import path
from shop.models import Item
urlpatterns = [path("", lambda request: HttpResponse(Item.objects.filter(name="served").count()))]
""",
    "shop/fixtures/items.json": '[{"model": "shop.item", "pk": 90, "fields": {"name": "fixture"}}]',
    "shop/migrations/__init__.py": "",
    "shop/migrations/0001_initial.py": """
from django.db import migrations, models

def seed(apps, editor):
    apps.get_model("shop", "Item").objects.create(name="migrated")

class Migration(migrations.Migration):
    fields = [("id", models.AutoField(primary_key=True)), ("name", models.TextField())]
    operations = [migrations.CreateModel("Item", fields), migrations.RunPython(seed)]
""",
    "test_options.py": """
import urllib.request
import pytest
from django.apps import apps
from django.conf import settings
from django.db import connection
from django.test import TestCase, TransactionTestCase
from shop.models import Item

def report(*more):
    print("seen", sorted(Item.objects.values_list("name", flat=True)), connection.in_atomic_block, *more)
    Item.objects.create(name="left over")

def test_db(db):
    report(settings.DATABASES["default"]["TIME_ZONE"], Item.objects.filter(name="LOADED").count())

class Classic(TestCase):
    fixtures = ["items"]
    def test_case(self):
        report()

@pytest.mark.django_db(transaction=True, serialized_rollback=True)
@pytest.mark.parametrize("turn", range(2))
def test_serialized(turn):
    report()

def test_serialized_by_fixture(transactional_db, django_db_serialized_rollback):
    report()

class Serialized(TransactionTestCase):
    serialized_rollback = True
    def test_case(self):
        report()

@pytest.mark.django_db(transaction=True, reset_sequences=True)
def test_sequences():
    report(Item.objects.create().pk)

def test_sequences_by_fixture(django_db_reset_sequences):
    report(Item.objects.create().pk)

@pytest.mark.django_db(transaction=True, available_apps=["shop"])
def test_available_apps():
    report(apps.is_installed("django.contrib.auth"))

@pytest.mark.django_db(transaction=True, databases=["default", "replica"])
def test_mirror():
    Item.objects.create(name="mirrored")
    report(Item.objects.using("replica").count())

def test_live_server(live_server):
    Item.objects.create(name="served")
    report(urllib.request.build_opener(urllib.request.ProxyHandler({})).open(live_server.url).read())

def test_blocked():
    with pytest.raises(RuntimeError, match="not allowed"):
        report()
""",
    "test_cache.py": """
def test_rules(_sixfold_cache_rules):
    rules = _sixfold_cache_rules
    print(f"rules: {rules.default_key} {rules.variant} renews={rules.renews}")
""",
    "test_own_clones.py": """
import pytest
from django.contrib.auth.models import Permission, User
from django.contrib.contenttypes.models import ContentType
from django.test import TransactionTestCase
from shop.models import Item

def names():
    assert Permission.objects.filter(content_type=ContentType.objects.get_for_model(User)).count() == 4
    return sorted(Item.objects.values_list("name", flat=True))

@pytest.mark.usefixtures("sixfold_clone")
class WithFixtures(TransactionTestCase):
    fixtures = ["items"]
    def test_case(self):
        assert names() == ["fixture", "loaded", "migrated"]

def test_the_shared_clone_has_new_content_types(transactional_db):
    assert names() == []

def test_an_own_clone_has_the_first_ones_and_all_data(sixfold_clone):
    assert names() == ["loaded", "migrated"]
""",
}


@pytest.fixture(scope="module")
def libraries(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """In the project's environment, pytest-django would be a plugin of all our tests."""
    folder = tmp_path_factory.mktemp("libraries")
    install = ["pip", "install", "--quiet", "--no-deps", "--target", folder, "pytest-django>=4.11,<5"]
    subprocess.run([sys.executable, "-m", *install], check=True)
    return folder


@pytest.fixture
def server(request: pytest.FixtureRequest, running) -> Cluster:
    return running(getattr(request, "param", "postgres"))


@pytest.fixture
def run(programs, libraries: Path, server: Cluster):
    for name, text in _FILES.items():
        (file := programs.folder / name).parent.mkdir(exist_ok=True)
        file.write_text(text)

    def run(*words: str, plugins: str = "sixfold.testing.django", test: str = "{}") -> str:
        own = {"URL": server.url, "SIXFOLD_DIR": str(server.folder), "PLUGINS": plugins, "TEST": test}
        options = (
            "--disable-plugin-autoload",
            "-p",
            "pytest_django.plugin",
            "-s",
            "-o",
            f"pythonpath=. {libraries}",
        )
        return programs.start("pytest", *options, *words, **own).communicate()[0]

    return run


@pytest.mark.parametrize(
    ("server", "option", "test"),
    [
        ("postgres", "--migrations", "{}"),
        ("postgres", "--no-migrations", "{}"),
        ("mysql", "-x", "{'MIGRATE': False}"),
    ],
    indirect=["server"],
)
def test_the_results_are_those_without_the_plugin(run, server: Cluster, option: str, test: str) -> None:
    if server.engine == "mysql":
        test += " | {'COLLATION': 'utf8mb4_bin'}"
    plain = run("test_options.py", option, plugins="", test=test)
    ours = run("test_options.py", option, "--sixfold-source=main", test=test)
    assert "= 12 passed" in plain and "= 12 passed" in ours, plain + ours
    assert re.findall("seen .*", ours) == re.findall("seen .*", plain)
    assert ("migrated" in ours) == (option == "--migrations")


def test_own_clones_have_the_loaded_data_and_their_own_content_types(run) -> None:
    assert "= 3 passed" in (output := run("test_own_clones.py", "--sixfold-source=main")), output


def test_a_template_is_refused(run) -> None:
    output = run("-k", "test_db", "--sixfold-source=main", test="{'TEMPLATE': 'template_postgis'}")
    assert "remove TEMPLATE" in output, output


def test_a_database_is_cached_until_a_migration_changes_or_it_is_created_again(run, programs) -> None:
    def rules(*options: str) -> tuple[str, str]:
        return re.findall("rules: (.*) renews=(.*)", run("test_cache.py", "--reuse-db", *options))[0]

    output = run("-k", "test_db or test_rules", "--reuse-db")
    assert "= 2 passed" in output and list(programs.folder.glob(".pytest_cache/d/sixfold/*/cluster.json")), (
        output
    )
    ((key, renews),) = re.findall("rules: (.*) renews=(.*)", output)
    assert renews == "False" and rules("--create-db") == (key, "True") and rules("--no-migrations")[0] != key
    with (programs.folder / "shop/migrations/0001_initial.py").open("a") as file:
        file.write("# changed\n")
    assert rules()[0] != key
