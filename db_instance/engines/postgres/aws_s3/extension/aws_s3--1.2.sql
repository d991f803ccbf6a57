-- Imports from S3 and exports to it. ../__init__.py explains the design.
--
-- Everything that can run a user's code runs as the caller: queries, inserts, input and output functions, and all DDL.
-- Anybody can call the functions with SECURITY DEFINER directly, so they trust no argument.
-- Databases keep these definitions, so call.sh and the instance must go on accepting their requests.

SET LOCAL search_path = pg_catalog, pg_temp;

CREATE SCHEMA aws_s3;
CREATE SCHEMA aws_s3_internal;

-- The options of COPY

-- Split SQL into tokens. Names and strings are decoded, and appended to `texts`. `shape` refers to them by number:
-- `NULL AS 'x'` becomes `null:1 as:2 ':3 `.
CREATE FUNCTION aws_s3_internal.tokenize(source text, OUT shape text, OUT texts text[])
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  token text;
  decoded text;
  string constant text := CASE WHEN current_setting('standard_conforming_strings')::bool
    THEN $r$[eE]'(?:[^'\\]|''|\\.)*'|'(?:[^']|'')*'$r$ ELSE $r$[eE]?'(?:[^'\\]|''|\\.)*'$r$ END;
BEGIN
  shape := '';
  FOR token IN
    SELECT it[1] FROM regexp_matches(source, string || $r$|[$][$](?:[$]?[^$])*[$][$]|"(?:[^"]|"")+"|(?:\w|[^[:ascii:]])(?:[\w$]|[^[:ascii:]])*|\S$r$, 'g') AS it
  LOOP
    IF token ~ $r$^[eE]?'.$r$ THEN
      EXECUTE 'SELECT ' || token INTO decoded;
      token := '''';
    ELSIF token ~ '^[$][$].*[$][$]$' THEN
      decoded := substr(token, 3, length(token) - 4);
      token := '''';
    ELSIF token ~ '^[0-9]+$' THEN
      decoded := token;
      token := '0';
    ELSIF token ~ '^([A-Za-z_]|[^[:ascii:]]|".)' THEN
      decoded := (parse_ident(token))[1]::name;
      token := CASE WHEN token ~ '^[A-Za-z_]+$' THEN decoded ELSE '_' END;
    ELSIF token IN ('(', ')', ',', '*', ';') THEN
      shape := shape || token;
      CONTINUE;
    ELSE
      RAISE syntax_error USING MESSAGE = format('syntax error at or near "%s" in: %s', token, source);
    END IF;
    texts := texts || decoded;
    shape := format('%s%s:%s ', shape, token, cardinality(texts));
  END LOOP;
END $$;

CREATE FUNCTION aws_s3_internal.texts_in(shape text, texts text[]) RETURNS text[]
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT ARRAY(SELECT texts[it[1]::int] FROM regexp_matches(shape, ':([0-9]+)', 'g') AS it)
$$;

-- Parse options in the old or the new syntax. Each value is a string, an array of column names, or true for `*`.
CREATE FUNCTION aws_s3_internal.parse_options(source text, supported text[]) RETURNS jsonb
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  tokens constant record := aws_s3_internal.tokenize(source);
  rest text := regexp_replace(tokens.shape, '^with:1 |;$', '', 'g');
  is_new constant bool := rest LIKE '(%)';
  item constant text := $r$[\w']+:\d+ $r$;
  list constant text := format('%1$s(?:,%1$s)*', item);
  parsed jsonb := '{}';
  parts text[];
  option text;
  words text[];
BEGIN
  IF is_new THEN
    rest := substr(rest, 2, length(rest) - 2) || ',';
  END IF;
  WHILE rest <> '' LOOP
    parts := CASE WHEN is_new THEN regexp_match(rest, format('^(%1$s)(%1$s|[*]|[(]%2$s[)]|),(.*)', item, list))
      ELSE coalesce(
        regexp_match(rest, $r$^()((?:binary|csv):\d+ )(.*)$r$),
        regexp_match(rest, $r$^((?:header|freeze):\d+ )()(.*)$r$),
        regexp_match(rest, $r$^((?:delimiter|null|quote|escape|encoding):\d+ )(?:as:\d+ )?(':\d+ )(.*)$r$),
        regexp_match(rest, format($r$^(force:\d+ (?:quote|(?:not:\d+ )?null):\d+ )([*]|%s)(.*)$r$, list))) END;
    IF parts IS NULL THEN
      RAISE syntax_error USING MESSAGE = 'aws_s3 cannot parse these options of COPY: ' || source,
        HINT = 'WHERE is not supported.';
    END IF;
    option := coalesce(nullif(array_to_string(aws_s3_internal.texts_in(parts[1], tokens.texts), '_'), ''), 'format');
    words := aws_s3_internal.texts_in(parts[2], tokens.texts);
    IF option <> ALL ('{format,header,delimiter,"null",quote,escape,encoding}'::text[] || supported) THEN
      RAISE feature_not_supported USING MESSAGE = format('aws_s3 does not support the option "%s" here', option);
    ELSIF parsed ? option THEN
      RAISE syntax_error USING MESSAGE = 'conflicting or redundant options';
    ELSIF is_new AND ((option LIKE 'force%') <> (parts[2] ~ '^[(*]') OR parts[2] = '' AND option <> 'header') THEN
      RAISE syntax_error USING MESSAGE = format('invalid argument to the option "%s"', option);
    END IF;
    parsed := parsed || jsonb_build_object(option, CASE
      WHEN parts[2] = '*' THEN 'true'
      WHEN option LIKE 'force%' THEN to_jsonb(words)
      WHEN option = 'header' AND words[1] IN ('0', '1') THEN to_jsonb(words[1]::bool::text)
      ELSE to_jsonb(coalesce(words[1], 'true')) END);
    rest := parts[3];
  END LOOP;
  RETURN '{"format": "text"}' || parsed;
END $$;

-- Write options in the new syntax. Every name and value is quoted.
CREATE FUNCTION aws_s3_internal.quote_options(options jsonb) RETURNS text
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT string_agg(format('%I %s', key, CASE jsonb_typeof(value)
    WHEN 'boolean' THEN '*'
    WHEN 'array' THEN (SELECT format('(%s)', string_agg(quote_ident(it), ', ')) FROM jsonb_array_elements_text(value) it)
    ELSE quote_literal(options ->> key) END), ', ')
  FROM jsonb_each(options)
$$;

-- Requests to the instance. These functions work only for the superuser.

-- Within SECURITY DEFINER, PostgreSQL does not tell who has called. An argument of this type does, because its check
-- runs before the call.
CREATE DOMAIN aws_s3_internal.caller AS name CHECK (VALUE = current_user);

-- The sandbox has a /dev/shm of its own.
CREATE FUNCTION aws_s3_internal.file(direction text, part text) RETURNS text
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT format('/dev/shm/aws_s3.%s.%s.%s', pg_backend_pid(), direction, part)
$$;

CREATE FUNCTION aws_s3_internal.program(direction text, step text) RETURNS text
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT format('exec sh /sixfold/local/aws_s3.sh %s %s', direction, step)
$$;

-- Store the request for the next run of the program, if the caller may execute a documented function of that direction.
CREATE FUNCTION aws_s3_internal.put_request(caller name, direction text, action text, fields jsonb) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  documented constant name := CASE direction WHEN 'import' THEN 'table_import_from_s3' ELSE 'query_export_to_s3' END;
  request constant jsonb := jsonb_build_object(
    'action', action, 'time_s', extract(epoch FROM clock_timestamp()), 'fields', jsonb_strip_nulls(fields));
BEGIN
  IF NOT EXISTS (
    SELECT FROM pg_proc WHERE pronamespace = 'aws_s3'::regnamespace AND proname = documented
       AND has_function_privilege(caller, oid, 'EXECUTE') AND has_schema_privilege(caller, pronamespace, 'USAGE')
  ) THEN
    RAISE insufficient_privilege USING MESSAGE = format('permission denied for function %s', documented);
  ELSIF octet_length(request::text) > 16384 THEN
    RAISE program_limit_exceeded USING MESSAGE = 'the arguments of aws_s3 are too long';
  END IF;
  -- COPY takes no parameters, and its text may be logged, so a setting carries the caller's keys.
  PERFORM set_config('aws_s3.request', encode(convert_to(request::text, 'UTF8'), 'hex'), true);
  EXECUTE format('COPY (SELECT current_setting(%L)) TO %L', 'aws_s3.request', aws_s3_internal.file(direction, 'request'));
  PERFORM set_config('aws_s3.request', '', true);
END $$;

-- Return the instance's reply, or raise its error, and delete the files. NULL means that the program has not finished.
CREATE FUNCTION aws_s3_internal.take_reply(direction text) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  reply constant text := nullif(pg_read_file(aws_s3_internal.file(direction, 'reply'), 0, 4096, true), '');
BEGIN
  EXECUTE format('COPY (SELECT WHERE false) TO PROGRAM %L', aws_s3_internal.program(direction, 'clean'));
  IF left(reply, 5) <> '00000' THEN
    RAISE USING ERRCODE = left(reply, 5), MESSAGE = substr(reply, 7);
  END IF;
  RETURN substr(reply, 7);
END $$;

-- Send a request about an export, with the output of `COPY source`.
CREATE FUNCTION aws_s3_internal.send(
  caller name, action text, fields jsonb, source text = '(SELECT WHERE false)', options jsonb = '{"format": "text"}',
  header_query text = NULL, header_options jsonb = NULL)
RETURNS text LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  reply text;
BEGIN
  BEGIN
    PERFORM aws_s3_internal.put_request(caller, 'export', action, fields);
    EXECUTE format('COPY (%s WHERE false) TO %L (%s)', coalesce(header_query, 'SELECT'),
      aws_s3_internal.file('export', 'header'), coalesce(aws_s3_internal.quote_options(header_options), 'format text'));
    EXECUTE format('COPY %s TO PROGRAM %L (%s)', source, aws_s3_internal.program('export', 'call'),
      aws_s3_internal.quote_options(options));
  EXCEPTION WHEN OTHERS OR query_canceled THEN
    reply := aws_s3_internal.take_reply('export');
    IF action = 'upload' AND reply IS NOT NULL THEN
      PERFORM aws_s3_internal.send(caller, 'abort', jsonb_build_object('upload', reply));
    END IF;
    RAISE;
  END;
  RETURN aws_s3_internal.take_reply('export');
END $$;

-- A table's row must fit into a page, where each field can take 27 bytes. So a wide row is stored as one JSON text.
CREATE FUNCTION aws_s3_internal.is_wide(names text[]) RETURNS bool
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS 'SELECT cardinality(names) > 250';

CREATE FUNCTION aws_s3_internal.numbered_columns(names text[], is_binary bool) RETURNS text
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
  SELECT format('(%s)',
    string_agg(format('"%s" pg_catalog.%s', it, CASE WHEN is_binary THEN 'bytea' ELSE 'text' END), ', '))
  FROM generate_series(1, cardinality(names)) AS it
$$;

-- The privileged functions

CREATE FUNCTION aws_s3_internal.begin_import(caller aws_s3_internal.caller, fields jsonb) RETURNS void
LANGUAGE sql STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  SELECT aws_s3_internal.put_request(caller::name, 'import', 'download', fields)
$$;

CREATE FUNCTION aws_s3_internal.end_import() RETURNS text
LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  SELECT aws_s3_internal.take_reply('import')
$$;

CREATE FUNCTION aws_s3_internal.check_export(caller aws_s3_internal.caller, fields jsonb) RETURNS text
LANGUAGE sql STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  SELECT aws_s3_internal.send(caller::name, 'check', fields)
$$;

-- Upload pg_temp.aws_s3_export, whose columns are named by number, and return the object's size.
-- In a query, the planner would evaluate the expressions of the table's indexes, constraints and statistics. So the
-- query that unpacks wide rows needs a table that is linked to nothing but its schema, row type and TOAST table.
CREATE FUNCTION aws_s3_internal.upload(caller aws_s3_internal.caller, fields jsonb, names text[], options jsonb)
RETURNS bigint LANGUAGE plpgsql STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  of_rows jsonb := options - 'header';
  source text := 'pg_temp.aws_s3_export';
  upload text;
BEGIN
  IF NOT EXISTS (
    SELECT FROM pg_class WHERE relnamespace = pg_my_temp_schema() AND relname = 'aws_s3_export' AND relkind = 'r'
       AND pg_get_userbyid(relowner) = caller::name AND NOT EXISTS (
         SELECT FROM pg_attribute WHERE attrelid = pg_class.oid AND attnum > 0
            AND (atttypid NOT IN ('text'::regtype, 'bytea'::regtype) OR attgenerated <> ''))
       AND NOT (aws_s3_internal.is_wide(names) AND EXISTS (
         SELECT FROM pg_depend
          WHERE (classid, objid) = (pg_class.tableoid, pg_class.oid) AND refclassid <> 'pg_namespace'::regclass
             OR (refclassid, refobjid) = (pg_class.tableoid, pg_class.oid)
                AND (classid, objid) NOT IN (('pg_type'::regclass::oid, reltype), (pg_class.tableoid, reltoastrelid))))
  ) THEN
    RAISE wrong_object_type USING MESSAGE = 'aws_s3_export is not the temporary table of an export';
  ELSIF aws_s3_internal.is_wide(names) THEN
    source := format('(SELECT fields.* FROM ONLY %s AS stored (packed), json_to_record(packed::json) AS fields %s)',
      source, aws_s3_internal.numbered_columns(names, options ->> 'format' = 'binary'));
  END IF;
  IF jsonb_typeof(options -> 'force_quote') = 'array' THEN
    of_rows := of_rows || jsonb_build_object('force_quote', ARRAY(
      SELECT array_position(names, it) FROM jsonb_array_elements_text(options -> 'force_quote') AS it));
  END IF;
  IF options ->> 'format' = 'binary' THEN
    upload := aws_s3_internal.send(caller::name, 'upload', fields, source, options);
  ELSE
    upload := aws_s3_internal.send(caller::name, 'upload', fields, source, of_rows,
      (SELECT 'SELECT ' || string_agg(format('NULL AS %I', it), ', ') FROM unnest(names) AS it), options);
  END IF;
  RETURN aws_s3_internal.send(caller::name, 'complete', jsonb_build_object('upload', upload));
END $$;

-- Import

-- The wrapper is file_fdw with a fixed program, so the caller can create the foreign table without privileges.
CREATE FUNCTION aws_s3_internal.handler() RETURNS fdw_handler LANGUAGE c STRICT AS '$libdir/file_fdw', 'file_fdw_handler';

CREATE FUNCTION aws_s3_internal.validator(options text[], catalog oid) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF catalog <> 'pg_foreign_data_wrapper'::regclass AND EXISTS (
    SELECT FROM unnest(options) AS it
     WHERE it !~ '^(format|header|delimiter|null|quote|escape|encoding|force_null|force_not_null)='
  ) THEN
    RAISE fdw_invalid_option_name USING MESSAGE = 'a foreign table of aws_s3 takes only options about its format';
  END IF;
END $$;

CREATE FOREIGN DATA WRAPPER aws_s3_internal HANDLER aws_s3_internal.handler VALIDATOR aws_s3_internal.validator
  OPTIONS (program 'exec sh /sixfold/local/aws_s3.sh import call');
CREATE SERVER aws_s3_internal FOREIGN DATA WRAPPER aws_s3_internal;

-- Refuse the targets for which INSERT differs from COPY.
CREATE FUNCTION aws_s3_internal.check_target(target regclass) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  reason constant text := CASE
    WHEN NOT EXISTS (SELECT FROM pg_class WHERE oid = target AND relkind IN ('r', 'p', 'f')) THEN 'is not a table'
    WHEN EXISTS (SELECT FROM pg_rewrite WHERE ev_class = target AND ev_type = '3') THEN 'has a rule on INSERT'
    WHEN row_security_active(target) THEN 'has row-level security' END;
BEGIN
  IF reason IS NOT NULL THEN
    RAISE feature_not_supported USING MESSAGE = format('aws_s3 cannot import into %s, which %s', target, reason),
      HINT = 'Import into a temporary table, and insert from there.';
  END IF;
END $$;

CREATE FUNCTION aws_s3_internal.columns_of(target regclass, column_list text) RETURNS text[]
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  tokens constant record := aws_s3_internal.tokenize(column_list);
  writable constant text[] := ARRAY(
    SELECT attname FROM pg_attribute WHERE attrelid = target AND attnum > 0 AND NOT attisdropped AND attgenerated = ''
     ORDER BY attnum);
  unknown constant text := (SELECT min(it) FROM unnest(tokens.texts) AS it WHERE it <> ALL (writable));
BEGIN
  IF tokens.shape !~ $r$^(\w+:\d+ (,\w+:\d+ )*)?\Z$r$ THEN
    RAISE syntax_error USING MESSAGE = 'syntax error in the list of columns: ' || column_list;
  ELSIF unknown IS NOT NULL THEN
    RAISE undefined_column USING MESSAGE = format('column "%s" of %s does not exist, or is generated', unknown, target);
  END IF;
  RETURN coalesce(tokens.texts, writable);
END $$;

CREATE FUNCTION aws_s3_internal.plan_import(
  target regclass, column_list text, option_list text, OUT creation text, OUT insertion text)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  of_columns constant text[] := '{force_null,force_not_null}';
  options constant jsonb := aws_s3_internal.parse_options(option_list, of_columns);
  names constant text[] := aws_s3_internal.columns_of(target, column_list);
BEGIN
  IF EXISTS (SELECT FROM jsonb_each(options) WHERE jsonb_typeof(value) = 'array' AND NOT value <@ to_jsonb(names)) THEN
    RAISE invalid_column_reference USING MESSAGE = 'FORCE_NULL or FORCE_NOT_NULL names a column that is not imported';
  END IF;
  SELECT format('CREATE FOREIGN TABLE pg_temp.aws_s3_import (%s) SERVER aws_s3_internal OPTIONS (%s)',
           string_agg(format('%I %s OPTIONS (%s)', attname, format_type(atttypid, atttypmod), forced), ', ' ORDER BY at),
           aws_s3_internal.quote_options(options - of_columns)),
         format('INSERT INTO %s (%s) OVERRIDING SYSTEM VALUE TABLE pg_temp.aws_s3_import',
           (pg_identify_object('pg_class'::regclass, target, 0)).identity,
           string_agg(quote_ident(attname), ', ' ORDER BY at))
    INTO creation, insertion
    FROM unnest(names) WITH ORDINALITY AS given (name, at) JOIN pg_attribute ON attrelid = target AND attname = name,
         LATERAL (SELECT string_agg(format('%s %L', it, ((options -> it = 'true' OR options -> it ? name) IS TRUE)::text), ', ')
                    FROM unnest(of_columns) AS it) AS per_column (forced);
END $$;

-- This keeps the caller's search_path, which the table's name, its triggers and some input functions depend on.
CREATE FUNCTION aws_s3_internal.import(
  table_name text, column_list text, options text, bucket text, file_path text,
  access_key text = NULL, secret_key text = NULL, session_token text = NULL)
RETURNS text LANGUAGE plpgsql AS $$
DECLARE
  target constant pg_catalog.regclass := table_name;
  plan pg_catalog.record;
  imported bigint;
  size bigint;
BEGIN
  PERFORM aws_s3_internal.check_target(target);
  plan := aws_s3_internal.plan_import(target, column_list, options);
  EXECUTE plan.creation;
  -- This locks the table, which takes any time, whereas a request expires. The table may have changed meanwhile.
  EXECUTE 'EXPLAIN ' OPERATOR(pg_catalog.||) plan.insertion;
  PERFORM aws_s3_internal.check_target(target);
  IF plan OPERATOR(pg_catalog.<>) aws_s3_internal.plan_import(target, column_list, options) THEN
    RAISE serialization_failure USING MESSAGE = 'the table was altered during the import: repeat it';
  END IF;
  BEGIN
    PERFORM aws_s3_internal.begin_import(current_user::aws_s3_internal.caller, pg_catalog.jsonb_build_object(
      'bucket', bucket, 'file_path', file_path,
      'access_key', access_key, 'secret_key', secret_key, 'session_token', session_token));
    EXECUTE plan.insertion;
    GET DIAGNOSTICS imported = ROW_COUNT;
  EXCEPTION WHEN OTHERS OR query_canceled OR assert_failure THEN
    PERFORM aws_s3_internal.end_import();  -- a broken download explains a malformed last row
    RAISE;
  END;
  size := aws_s3_internal.end_import();
  IF size IS NULL THEN
    RAISE io_error USING MESSAGE = 'the instance has not confirmed the download';
  END IF;
  DROP FOREIGN TABLE pg_temp.aws_s3_import;
  RETURN pg_catalog.format('%s rows imported into relation "%s" from file %s of %s bytes',
    imported, table_name, file_path, size);
END $$;

-- Export

-- Turn the result of record_send into the text of a row that has each field's binary form as a bytea.
CREATE FUNCTION aws_s3_internal.binary_fields(sent bytea) RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  fields text[] := '{}';
  start int := 5;
  size int;
BEGIN
  WHILE start <= length(sent) LOOP
    size := ('x' || encode(substr(sent, start + 4, 4), 'hex'))::bit(32)::int;
    fields := fields || CASE WHEN size < 0 THEN '' ELSE $r$\\x$r$ || encode(substr(sent, start + 8, greatest(size, 0)), 'hex') END;
    start := start + 8 + greatest(size, 0);
  END LOOP;
  RETURN format('(%s)', array_to_string(fields, ','));
END $$;

CREATE FUNCTION aws_s3_internal.rows_of(result refcursor, is_binary bool) RETURNS SETOF text LANGUAGE plpgsql AS $$
DECLARE
  fetched pg_catalog.record;
BEGIN
  LOOP
    FETCH result INTO fetched;
    EXIT WHEN NOT FOUND;
    RETURN NEXT CASE WHEN is_binary THEN aws_s3_internal.binary_fields(pg_catalog.record_send(fetched))
      ELSE pg_catalog.textin(pg_catalog.record_out(fetched)) END;
  END LOOP;
END $$;

-- This keeps the caller's search_path, too. A cursor accepts every query that COPY accepts.
CREATE FUNCTION aws_s3_internal.export(
  query text, bucket text, file_path text, option_list text, kms_key text,
  OUT rows_uploaded bigint, OUT files_uploaded bigint, OUT bytes_uploaded bigint)
LANGUAGE plpgsql SET cursor_tuple_fraction = 1 AS $$
DECLARE
  fields constant pg_catalog.jsonb := pg_catalog.jsonb_build_object(
    'bucket', bucket, 'file_path', file_path, 'kms_key', kms_key);
  options constant pg_catalog.jsonb := aws_s3_internal.parse_options(
    '(' OPERATOR(pg_catalog.||) pg_catalog.substring(option_list, '[^[:space:]].*') OPERATOR(pg_catalog.||) ')', '{force_quote}');
  is_binary constant boolean := pg_catalog.jsonb_contains(options, '{"format": "binary"}');
  result pg_catalog.refcursor;
  empty_row pg_catalog.record;
  names pg_catalog.text[];
BEGIN
  IF pg_catalog.current_setting('transaction_read_only')::boolean THEN
    RAISE read_only_sql_transaction USING MESSAGE = 'aws_s3 cannot export on a reader, or in a read-only transaction',
      HINT = 'It needs a temporary table. Connect to the writer.';
  END IF;
  PERFORM aws_s3_internal.check_export(current_user::aws_s3_internal.caller, fields);
  OPEN result NO SCROLL FOR EXECUTE query;
  FETCH RELATIVE 0 FROM result INTO empty_row;
  names := ARRAY(SELECT pg_catalog.json_object_keys(pg_catalog.row_to_json(empty_row)));
  EXECUTE 'CREATE TYPE pg_temp.aws_s3_row AS ' OPERATOR(pg_catalog.||) aws_s3_internal.numbered_columns(names, is_binary);
  -- Unlike INSERT, this fills no gaps in earlier pages, so the rows keep their order.
  EXECUTE pg_catalog.format('CREATE TEMPORARY TABLE aws_s3_export USING heap AS SELECT %s FROM (
             SELECT it::pg_temp.aws_s3_row AS fields FROM aws_s3_internal.rows_of($1, $2) AS it OFFSET 0) AS result',
    CASE WHEN aws_s3_internal.is_wide(names) THEN 'pg_catalog.row_to_json(fields)::pg_catalog.text' ELSE '(fields).*' END)
    USING result, is_binary;
  GET DIAGNOSTICS rows_uploaded = ROW_COUNT;
  CLOSE result;
  bytes_uploaded := aws_s3_internal.upload(current_user::aws_s3_internal.caller, fields, names, options);
  files_uploaded := 1;
  DROP TABLE pg_temp.aws_s3_export;
  DROP TYPE pg_temp.aws_s3_row;
END $$;

-- The documented functions. They ignore the region, because only an administrator chooses the server.

CREATE FUNCTION aws_s3.table_import_from_s3(
  table_name text, column_list text, options text, s3_info aws_commons._s3_uri_1)
RETURNS text LANGUAGE sql AS 'SELECT aws_s3_internal.import($1, $2, $3, $4.bucket, $4.file_path)';

CREATE FUNCTION aws_s3.table_import_from_s3(
  table_name text, column_list text, options text, s3_info aws_commons._s3_uri_1,
  credentials aws_commons._aws_credentials_1)
RETURNS text LANGUAGE sql AS
  'SELECT aws_s3_internal.import($1, $2, $3, $4.bucket, $4.file_path, $5.access_key, $5.secret_key, $5.session_token)';

CREATE FUNCTION aws_s3.table_import_from_s3(
  table_name text, column_list text, options text, bucket text, file_path text, region text)
RETURNS text LANGUAGE sql AS 'SELECT aws_s3_internal.import($1, $2, $3, $4, $5)';

CREATE FUNCTION aws_s3.table_import_from_s3(
  table_name text, column_list text, options text, bucket text, file_path text, region text,
  access_key text, secret_key text, session_token text = NULL)
RETURNS text LANGUAGE sql AS 'SELECT aws_s3_internal.import($1, $2, $3, $4, $5, $7, $8, $9)';

CREATE FUNCTION aws_s3.query_export_to_s3(
  query text, s3_info aws_commons._s3_uri_1, options text = NULL, kms_key text = NULL,
  OUT rows_uploaded bigint, OUT files_uploaded bigint, OUT bytes_uploaded bigint)
LANGUAGE sql AS 'SELECT * FROM aws_s3_internal.export($1, $2.bucket, $2.file_path, $3, $4)';

CREATE FUNCTION aws_s3.query_export_to_s3(
  query text, bucket text, file_path text, region text = NULL, options text = NULL, kms_key text = NULL,
  OUT rows_uploaded bigint, OUT files_uploaded bigint, OUT bytes_uploaded bigint)
LANGUAGE sql AS 'SELECT * FROM aws_s3_internal.export($1, $2, $3, $5, $6)';

-- Privileges

REVOKE ALL ON ALL FUNCTIONS IN SCHEMA aws_s3 FROM PUBLIC;
GRANT USAGE ON SCHEMA aws_s3_internal TO PUBLIC;
GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA aws_s3_internal TO PUBLIC;
GRANT USAGE ON FOREIGN SERVER aws_s3_internal TO PUBLIC;

DO $$ DECLARE creator text; BEGIN
  -- Default privileges may let a role add functions to these schemas, which privileged code could then call.
  FOR creator IN
    SELECT coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC') FROM pg_namespace, aclexplode(nspacl)
     WHERE nspname IN ('aws_s3', 'aws_s3_internal') AND privilege_type = 'CREATE' AND grantee <> nspowner
  LOOP
    EXECUTE 'REVOKE CREATE ON SCHEMA aws_s3, aws_s3_internal FROM ' || creator;
  END LOOP;
  IF to_regrole('rds_superuser') IS NOT NULL THEN
    GRANT USAGE ON SCHEMA aws_s3 TO rds_superuser WITH GRANT OPTION;
    GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA aws_s3 TO rds_superuser WITH GRANT OPTION;
  END IF;
END $$;
