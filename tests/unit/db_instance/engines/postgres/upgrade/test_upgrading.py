"""The text that a major upgrade reads: the output of `pg_upgrade`, and the libraries to preload."""

from db_instance.engines.postgres.upgrade.upgrading import failure_in, preloaded_libraries

_OUTPUT = """Performing Consistency Checks
-----------------------------
Checking cluster versions                                     ok
Checking data type usage                                      fatal

Your installation contains one of the reg* data types in user tables.
A list of the problem columns is in the file:
    /sixfold/volume/new/pg_upgrade_output.d/20260101T000000.000/tables_using_reg.txt
Failure, exiting
In database: main
  public.t.handler
"""


def test_the_reason_names_the_objects_and_no_deleted_file():
    assert failure_in(_OUTPUT) == (
        "Checking data type usage: Your installation contains one of the reg* data types in user tables."
        " A list of the problem columns is: In database: main public.t.handler"
    )


def test_preloaded_libraries_follow_the_precedence_of_settings():
    name = "shared_preload_libraries"
    altered = f"work_mem = '1MB'\n{name} = 'b, c'\n"
    assert preloaded_libraries({name: "a"}, "", {}) == "a"
    assert preloaded_libraries({name: "a"}, altered, {}) == "b, c"
    assert preloaded_libraries({name: "a"}, altered, {name.upper(): ""}) == ""
