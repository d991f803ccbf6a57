"""A drill: an application saves a row, and at once reads it from the reader endpoint.

That works on a developer's machine, and in production until a reader lags.
"""

import time

import psycopg
import pytest

_NAME = "SELECT name FROM profiles WHERE id = 1"


class Profiles:
    def __init__(self, writer, reader):
        self.writer, self.reader = writer, reader

    def rename(self, name):
        self.writer.execute("UPDATE profiles SET name = %s WHERE id = 1", [name])

    def name(self):
        return self.reader.execute(_NAME).fetchone()[0]


class FixedProfiles(Profiles):
    """The fix: for a while after a user's write, that user reads from the writer.

    A web application keeps this time in the session. It must be longer than the lag that the application tolerates.
    """

    wrote_at = float("-inf")

    def rename(self, name):
        super().rename(name)
        self.wrote_at = time.monotonic()

    def name(self):
        source = self.writer if time.monotonic() - self.wrote_at < 60 else self.reader
        return source.execute(_NAME).fetchone()[0]


@pytest.mark.parametrize(
    "application",
    [pytest.param(Profiles, marks=pytest.mark.xfail(raises=AssertionError, strict=True)), FixedProfiles],
)
def test_a_user_sees_the_new_name(application, sixfold_clone):
    sixfold_clone.run("sql", "CREATE TABLE profiles AS SELECT 1 AS id, 'Ada' AS name")
    sixfold_clone.add_reader()
    with (
        sixfold_clone.connect() as writer,
        psycopg.connect(sixfold_clone.reader_url, autocommit=True) as reader,
        sixfold_clone.lagging_readers(seconds=30),
    ):
        profiles = application(writer, reader)
        profiles.rename("Grace")
        assert profiles.name() == "Grace"
