"""The comparison of the dumps of an import's two sides."""

from operations.postgres.imports.schemas import (
    role_definitions,
    schema_definitions,
    schema_differences,
    spellings,
)


def _dump(*entries):
    text = "".join(
        f"--\n-- Name: {tag}; Type: {type}; Schema: public; Owner: me\n--\n\n{sql}\n\n\n"
        for type, tag, sql in entries
    )
    return schema_definitions(
        f"{text}--\n-- PostgreSQL database dump complete\n--\n\\unrestrict {id(text)}\n", "sixfold"
    )


def _table(*lines):
    return _dump(("TABLE", "t", "CREATE TABLE t (\n" + ",\n".join(lines) + "\n);"))


def _names(old, new, spelled=()):
    return [each.name for each in schema_differences(old, new, spelled)]


def test_only_the_recorded_spelling_of_a_line_counts_as_equal():
    spelled = spellings(_table("a int", "CHECK (x)"), _table("a int", "CHECK ((x))"))
    assert (
        _names(
            _table("a int", "b int", "CHECK (x)", "z"), _table("a int", "b int", "CHECK ((x))", "z"), spelled
        )
        == []
    )
    assert _names(_table("a int", "CHECK (y)"), _table("a int", "CHECK ((x))"), spelled) == ["table public.t"]


def test_what_the_restore_has_lost_is_no_spelling():
    old, new = _dump(("ACL", "TABLE t", "GRANT SELECT")), _dump(("ACL", "TABLE t", "GRANT ALL"))
    assert _names(old, new, spellings(old, new)) == ["privileges on table public.t"]
    assert spellings(_table("a int", "b int", "c int"), _table("a int", "c int")) == set()


def test_a_difference_shows_no_secret():
    old = _dump(
        ("USER MAPPING", "USER MAPPING me SERVER far", "OPTIONS (password 'secret');"),
        ("DATABASE PROPERTIES", "shop", "ALTER DATABASE shop SET \"app.key\" TO 'secret\nmore secret';"),
    )
    found = list(schema_differences(old, {}, ()))
    assert len(found) == 2 and "secret" not in str(found) and "app.key" in str(found)


def test_roles_are_compared_without_grantors_and_the_clusters_superuser():
    old = '-- it\'s\nCREATE ROLE "a; b";\nGRANT x TO "a; b" GRANTED BY postgres;\n'
    new = 'CREATE ROLE sixfold;\nCREATE ROLE "a; b";\nGRANT x TO "a; b" WITH {}INHERIT TRUE GRANTED BY sixfold;\n'

    def names(options, has_grant_options=False):
        sides = (
            role_definitions(it, "sixfold", has_grant_options=has_grant_options)
            for it in (old, new.format(options))
        )
        return _names(*sides)

    assert names("") == []
    assert names("ADMIN OPTION, ") == names("", has_grant_options=True) == ['role "a; b"']
