"""The statistics of a masked clone show no old values."""

import pytest

from operations.postgres.staging import renew_statistics


@pytest.mark.long
def test_catalogs_forget_their_samples_too(postgres) -> None:
    sampled = "SELECT tablename FROM pg_stats WHERE most_common_vals::text ~ 'secret|736563726574' ORDER BY 1"
    postgres.run(
        "SELECT lo_from_bytea(0, 'secret') FROM generate_series(1, 2)",
        "CREATE TABLE t (a int, b int); COMMENT ON COLUMN t.a IS 'secret'; COMMENT ON COLUMN t.b IS 'secret'",
        "SET default_statistics_target = 1000; ANALYZE",
        "SELECT lo_unlink(oid) FROM pg_largeobject_metadata; DROP TABLE t",
    )
    assert postgres.rows(sampled) == [("pg_description",), ("pg_largeobject",)]
    renew_statistics(postgres.server)
    assert postgres.rows(sampled) == []
    assert postgres.rows("SELECT 1 FROM pg_stats WHERE tablename = 'pg_class'")
