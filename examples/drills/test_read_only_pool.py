"""A drill: after a failover, a connection pool keeps connections to a reader.

Aurora's cluster endpoint is a DNS name, which leads to the old writer for some more seconds. That instance is now a
reader. Its connections are healthy, so even `pool_pre_ping` keeps them, and every later write fails.
"""

from contextlib import suppress

import psycopg
import pytest
from sqlalchemy import create_engine, event, make_url, text
from sqlalchemy.exc import DBAPIError


class Shop:
    def __init__(self, url):
        self.engine = create_engine(make_url(url).set(drivername="postgresql+psycopg"), pool_pre_ping=True)

    def place_order(self):
        with self.engine.begin() as connection:
            connection.execute(text("INSERT INTO orders DEFAULT VALUES"))


class FixedShop(Shop):
    """The fix: a read-only error counts as a lost connection, so the pool replaces all its connections."""

    def __init__(self, url):
        super().__init__(url)

        @event.listens_for(self.engine, "handle_error")
        def discard_read_only_connections(context):
            if isinstance(context.original_exception, psycopg.errors.ReadOnlySqlTransaction):
                context.is_disconnect = True


@pytest.mark.parametrize(
    "application", [pytest.param(Shop, marks=pytest.mark.xfail(raises=DBAPIError, strict=True)), FixedShop]
)
def test_orders_are_accepted_again_after_a_failover(application, sixfold_clone, request):
    sixfold_clone.run("sql", "CREATE TABLE orders (id serial)")
    sixfold_clone.add_reader()
    shop = application(sixfold_clone.url)
    request.addfinalizer(shop.engine.dispose)
    shop.place_order()

    with sixfold_clone.stale_endpoint(require_effect=True):
        sixfold_clone.run("failover")
        with suppress(DBAPIError):  # orders may fail while the endpoint is stale
            shop.place_order()

    shop.place_order()
