-- The types that the functions of aws_s3 take.

SET LOCAL search_path = pg_catalog, pg_temp;

CREATE SCHEMA aws_commons;

CREATE TYPE aws_commons._s3_uri_1 AS (bucket text, file_path text, region text);
CREATE TYPE aws_commons._aws_credentials_1 AS (access_key text, secret_key text, session_token text);
CREATE TYPE aws_commons._lambda_function_arn_1 AS (function_name text, region text);

CREATE FUNCTION aws_commons.create_s3_uri(bucket text, file_path text, region text)
RETURNS aws_commons._s3_uri_1 LANGUAGE sql IMMUTABLE AS 'SELECT $1, $2, $3';

CREATE FUNCTION aws_commons.create_aws_credentials(access_key text, secret_key text, session_token text)
RETURNS aws_commons._aws_credentials_1 LANGUAGE sql IMMUTABLE AS 'SELECT $1, $2, $3';

-- There is no aws_lambda, but a dump from Aurora may have a GRANT on this function.
CREATE FUNCTION aws_commons.create_lambda_function_arn(function_name text, region text DEFAULT NULL)
RETURNS aws_commons._lambda_function_arn_1 LANGUAGE sql IMMUTABLE AS 'SELECT $1, $2';

GRANT USAGE ON SCHEMA aws_commons TO PUBLIC;
GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA aws_commons TO PUBLIC;

DO $$ BEGIN
  IF to_regrole('rds_superuser') IS NOT NULL THEN
    GRANT USAGE ON SCHEMA aws_commons TO rds_superuser WITH GRANT OPTION;
    GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA aws_commons TO rds_superuser WITH GRANT OPTION;
  END IF;
END $$;
