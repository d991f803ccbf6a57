"""`aws_s3` writes the same bytes, and reads the same rows, as PostgreSQL's own COPY."""

import gzip

import psycopg
import pytest

from tests.exact.postgres_s3_seeds import KEY, compare_database, compare_export, compare_import, copied
from tests.harness.s3_engine import export, import_, s3_engine

pytestmark = pytest.mark.timeout(900)


@pytest.fixture(scope="module")
def engine(tmp_path_factory):
    with s3_engine(tmp_path_factory.mktemp("s3")) as made:
        yield made


@pytest.fixture
def session(engine):
    with engine.connect() as made:
        yield made


@pytest.mark.parametrize("seed", [0, pytest.param(2, marks=pytest.mark.long)], ids=["UTF8", "EUC_JP"])
def test_a_generated_database(engine, seed):
    compare_database(engine, seed)


@pytest.mark.parametrize(
    ("query", "options"),
    [
        ("SELECT 1, 2, true AS a, NULL AS a, '' AS ctid, row(1, 'a b'), row(NULL)", "format csv, header 1"),
        ("SELECT 1 AS a, 'é' AS \"B c\"", "FORMAT csv, force_quote (\"B c\"), encoding 'latin1', HEADER"),
        ("SELECT 1, NULL", "format csv, force_quote *, delimiter E'\\t', quote '''', null 'a,)'"),
        ("SELECT 1, 2", "format csv, delimiter $$;$$"),
        ("VALUES ('\\.'), (NULL), (''), (' ')", "format csv"),
        ("SELECT 1 AS a WHERE false", "format csv, header"),
        ("SELECT 1 WHERE false", ""),
        ("SELECT FROM generate_series(1, 2)", None),
        (
            "SELECT it, repeat('x', it * 7919 % 1900) FROM generate_series(1, 3000) AS it ORDER BY 1 DESC",
            None,
        ),
        ("DELETE FROM source RETURNING *, tableoid::regclass", None),
        ("WITH gone AS (DELETE FROM source RETURNING *) TABLE gone", "format binary"),
    ],
)
def test_queries_and_options_of_an_export(engine, session, query, options):
    session.execute("CREATE TEMP TABLE source AS SELECT generate_series(1, 3)")
    assert compare_export(engine, session, query, options) != "error"


def test_an_export_fails_where_copy_fails(engine, session):
    for options in (
        "format xml",
        "format binary, header",
        "format csv, force_quote (b)",
        "header, header",
        "null",
    ):
        assert compare_export(engine, session, "SELECT 1 AS a", options) == "error"


@pytest.mark.parametrize(
    ("data", "options", "columns", "fails"),
    [
        (b"1\tx\t\\N\n", "", "", False),
        (b"", "(format csv)", "", False),
        (b"1|\xe9|-\n", "DELIMITER '|' NULL AS '-' ENCODING 'WIN1252'", "", False),
        (b'h\n1,,""\n', 'WITH CSV HEADER QUOTE AS \'"\' FORCE NOT NULL A, id FORCE NULL "B c"', "", False),
        (
            b"B c;id\n;1\n",
            "(FORMAT CSV, delimiter ';', header match, force_not_null (\"B c\"))",
            '"B c", ID',
            False,
        ),
        pytest.param(b"1\n\\.\n" + b"2\n" * 200_000, "", "id", False, id="end-of-data marker"),
        (b"1\ttoo long\n", "", "id,a", True),
        (b"1\n1\n", "", "id", True),
        (b"1\t2\n", "", "id,twice", True),
        (b"1\t1\n", "", "id,id", True),
        (b"1\n", "(format csv, force_null (a))", "id", True),
        (b"1\n", "(force_null (id))", "id", True),
        (b"1\n", "format csv", "id", True),
    ],
)
def test_columns_and_options_of_an_import(engine, session, data, options, columns, fails):
    session.execute(
        "CREATE TEMP TABLE target (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, a varchar(3) DEFAULT 'd',"
        ' twice int GENERATED ALWAYS AS (2 * id) STORED, "B c" text)'
    )
    assert (compare_import(engine, session, data, options, columns) == "error") == fails


def test_the_documented_signatures_work_for_the_master_user(engine, session):
    key = "exact/a b+é%41?#$(x)'.csv"
    plain = "'bucket', $k$" + key + "$k$, 'eu-west-1'"
    uri, keys = f"aws_commons.create_s3_uri({plain})", "'own-key', 'own-secret', ''"
    for arguments in (
        uri,
        plain,
        f"'bucket', $k$/{key}$k$",
        f"{uri}, options := 'format csv', kms_key := 'k1'",
    ):
        found = session.execute(f"SELECT * FROM aws_s3.query_export_to_s3('VALUES (1), (2);', {arguments})")
        assert [each.name for each in found.description] == [
            "rows_uploaded",
            "files_uploaded",
            "bytes_uploaded",
        ]
        assert found.fetchall() == [(2, 1, 4)] and engine.get(key) == b"1\n2\n"
    assert engine.client.head_object(Bucket="bucket", Key=key)["SSEKMSKeyId"] == "k1"
    session.execute(
        "CREATE TEMP TABLE t1 (a int) PARTITION BY LIST (a); CREATE TEMP TABLE p PARTITION OF t1 DEFAULT"
    )
    for arguments in (uri, plain, f"{uri}, aws_commons.create_aws_credentials({keys})", f"{plain}, {keys}"):
        found = session.execute(f"SELECT aws_s3.table_import_from_s3('t1', '', '(format csv)', {arguments})")
        assert found.fetchone() == (f'2 rows imported into relation "t1" from file {key} of 4 bytes',)
        assert ("own-key" in engine.s3.authorization) == (keys in arguments)
    assert session.execute("SELECT count(*) FROM t1").fetchone() == (8,)


def test_objects_of_several_parts_and_of_several_gzip_members(engine, session):
    query = "SELECT repeat(md5(it::text), 3000) FROM generate_series(1, 100) AS it"
    data = compare_export(engine, session, query, None)
    session.execute("CREATE TEMP TABLE target (a text)")
    import_(session, "target", KEY)
    members = (gzip.compress(each) + bytes(3) for each in (data[:99], data[99:]))
    engine.put(KEY, b"".join(members), ContentEncoding="gzip")
    import_(session, "target", KEY)
    assert sorted(copied(session, "TABLE target").split()) == sorted(2 * data.split())


@pytest.mark.parametrize("width", [250, 251, 1600])
def test_a_row_that_is_wider_than_a_page(engine, session, width):
    values = ["it", "NULL", "''", r"""E'"é\\,\n\x01'""", "'null'::json", "ARRAY['a b']", "'{}'"]
    values += ["repeat('x', 23)"] * (width - len(values))
    query = f"SELECT {', '.join(values)} FROM generate_series(3, 1, -1) AS it"
    for options in (None, "format csv, header, force_quote (it)", "format binary"):
        assert compare_export(engine, session, query, options) != "error"


def test_a_bucket_with_a_directory_and_a_missing_object(engine, session):
    session.execute("CREATE TEMP TABLE target (a int)")
    for number, (bucket, key) in enumerate(
        [("bucket/a/b", "c"), ("bucket/a/", "/b/c"), ("bucket/", "a/b/c")]
    ):
        export(session, f"SELECT {number}", key, bucket=bucket)
        assert engine.get("a/b/c") == b"%d\n" % number
        assert import_(session, "target", key, bucket=bucket).startswith("1 rows")
    with pytest.raises(psycopg.errors.UndefinedFile, match=r"file does not exist.*a/absent"):
        import_(session, "target", "absent", bucket="bucket/a")
