"""Which of the applier's errors an import skips. The messages have MySQL 8.4's wording."""

import pytest

from db_instance.engines.mysql.replication.import_applier import is_foreign, needs_ordinary_definer

_AS_ROOT = "CREATE DEFINER=`root`@`localhost`"


@pytest.mark.parametrize(
    ("number", "default", "query", "is_skipped"),
    [
        (1227, "shop", f"{_AS_ROOT} PROCEDURE `other`.`p`()\nDO 0", True),
        (1227, "shop", f"{_AS_ROOT} event if not exists other . e ON SCHEDULE EVERY 1 DAY DO DO 0", True),
        (1227, "other", "/* c */ alter event e disable", True),
        (1044, "other", f"{_AS_ROOT} PROCEDURE `p`()\nDO 0", True),
        (1305, "other", "drop procedure q", True),
        (1049, "shop", "CREATE DEFINER=`a b`@`%` FUNCTION `other`.`f`() RETURNS int RETURN 1", True),
        (1045, "shop", "GRANT ALL PRIVILEGES ON *.* TO 'owner'@'%'", True),
        (1397, "shop", "XA COMMIT X'79',X'',1", True),
        (3898, "shop", "XA END X'79',X'',1", True),
        (1227, "shop", "CREATE USER 'app'@'%' IDENTIFIED WITH 'caching_sha2_password'", True),
        (1227, "", "FLUSH ERROR LOGS", True),
        (1227, "shop", f"{_AS_ROOT} PROCEDURE `p`()\nDO 0", False),
        (1227, "shop", f"{_AS_ROOT} PROCEDURE `other.p`()\nDO 0", False),
        (1227, "other", f"{_AS_ROOT} PROCEDURE `shop`.`q`()\nDO 0", False),
        (1227, "other", 'ALTER EVENT "SHOP".e DISABLE', False),
        (1227, "other", "ALTER EVENT shop /* c */ . e DISABLE", False),
        (1227, "other", f"{_AS_ROOT} TRIGGER shop.g AFTER INSERT ON shop.t FOR EACH ROW DO 0", False),
        (1304, "shop", "CREATE DEFINER=`a`@`%` PROCEDURE `p`()\nDO 0", False),
        (1049, "other", "CREATE TABLE shop.t (note text DEFAULT ' Query: 'DROP EVENT e')", False),
    ],
)
def test_only_statements_about_other_databases_or_the_server_are_skipped(number, default, query, is_skipped):
    message = f"Worker 1 failed; Error 'Denied' on query. Default database: '{default}'. Query: '{query}'"
    assert is_foreign(number, message, "shop") is is_skipped


@pytest.mark.parametrize(
    ("default", "query", "is_applied"),
    [
        ("shop", "CREATE DEFINER=`root`@`%` PROCEDURE `p`()", True),
        ("shop", "CREATE OR REPLACE ALGORITHM=MERGE DEFINER=`a``b`@`%` SQL SECURITY DEFINER VIEW v", True),
        ("shop", "alter definer = app event e disable", True),
        ("shop", "-- why\n# not\ndrop /**/ trigger g", True),
        ("shop", "ALTER EVENT e DISABLE", True),
        ("shop", "/*!50032 DROP TRIGGER IF EXISTS g */", True),
        ("shop", f"/*!99999 DROP TRIGGER */ {_AS_ROOT} trigger g", False),
        ("shop", f"/**/ {_AS_ROOT} PROCEDURE p() /* */ DROP TRIGGER g", False),
        ("shop", f"{_AS_ROOT} trigger g", False),
        ("shop", "CREATE DEFINER=`sixfold_replica`@`anywhere` EVENT e", False),
        ("shop", "ALTER DEFINER = 'root '@LocalHost EVENT e", False),
        ("shop", "ALTER DEFINER = root /* */ @localhost EVENT e", False),
        ("shop", "ALTER DEFINER = 'ro\\ot'@localhost EVENT e", False),
        ("x'. Query: 'CREATE DEFINER=a EVENT ", f"{_AS_ROOT} EVENT shop.e", False),
    ],
)
def test_only_a_definer_that_is_certainly_ordinary_is_allowed(default, query, is_applied):
    message = f"Worker 1 failed; Error 'Denied' on query. Default database: '{default}'. Query: '{query}'"
    system_accounts = [("root", "localhost"), ("sixfold_replica", "%")]
    assert needs_ordinary_definer(1227, message, system_accounts) is is_applied
