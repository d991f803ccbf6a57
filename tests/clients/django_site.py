"""A Django site with its admin pages, in a process of its own: `migrate`, then somebody works in the admin.

Run as `python -m tests.clients.django_site BACKEND HOST PORT USER DATABASE [PASSWORD]`.
"""

import sys
from importlib import import_module
from importlib.util import find_spec

import django
from django.conf import settings
from django.contrib import admin
from django.core.management import call_command
from django.urls import URLResolver, path

urlpatterns: list[URLResolver] = []
"""Django looks for this name; the admin pages exist only once Django is set up."""


def main(backend: str, host: str, port: str, user: str, name: str, password: str = "") -> None:
    configure(backend, host, port, user, name, password)
    call_command("migrate", verbosity=0)
    call_command("check", databases=["default"])
    work_in_the_admin()


def configure(backend: str, host: str, port: str, user: str, name: str, password: str = "") -> None:
    if backend == "mysql" and find_spec("MySQLdb") is None:
        import_module("pymysql").install_as_MySQLdb()
    where = {"HOST": host, "PORT": port, "USER": user, "NAME": name, "PASSWORD": password}
    settings.configure(
        SECRET_KEY="test",
        ALLOWED_HOSTS=["testserver"],
        ROOT_URLCONF=__name__,
        USE_TZ=True,
        STATIC_URL="static/",
        DATABASES={"default": {"ENGINE": f"django.db.backends.{backend}", **where}},
        PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"],
        INSTALLED_APPS=[
            f"django.contrib.{app}" for app in ("admin", "auth", "contenttypes", "sessions", "messages")
        ],
        MIDDLEWARE=[
            "django.contrib.sessions.middleware.SessionMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
            "django.contrib.messages.middleware.MessageMiddleware",
        ],
        TEMPLATES=[
            {
                "BACKEND": "django.template.backends.django.DjangoTemplates",
                "APP_DIRS": True,
                "OPTIONS": {
                    "context_processors": [
                        "django.template.context_processors.request",
                        "django.contrib.auth.context_processors.auth",
                        "django.contrib.messages.context_processors.messages",
                    ]
                },
            }
        ],
    )
    django.setup()
    urlpatterns.append(path("admin/", admin.site.urls))


def work_in_the_admin() -> None:
    from django.contrib.admin.models import LogEntry
    from django.contrib.auth.models import Group, User
    from django.test import Client

    User.objects.create_superuser("ada", password="secret")
    browser = Client()
    assert browser.login(username="ada", password="secret")
    assert browser.post("/admin/auth/group/add/", {"name": "editors"}).status_code == 302
    listed = browser.get("/admin/auth/group/", {"q": "edit"})
    assert listed.status_code == 200 and b"editors" in listed.content
    group = Group.objects.get(name="editors")
    assert browser.post(f"/admin/auth/group/{group.pk}/delete/", {"post": "yes"}).status_code == 302
    assert [entry.get_change_message() for entry in LogEntry.objects.order_by("id")] == ["Added.", ""]
    assert not Group.objects.exists()
    assert (
        User.objects.datetimes("date_joined", "day").count() == 1
    )  # the server must know the time zone's name


if __name__ == "__main__":
    main(*sys.argv[1:])
