"""The SQL functions with which a gateway reads a session's state (endpoints/gateway/postgres/state.py).

PostgreSQL does not list custom settings such as app.tenant, so their names are guessed. A check then proves that
none is missing: when a transaction first changes a setting, it saves the old value in its memory. So after all
known settings were set again, RESET ALL needs more memory if and only if the session has set another one. All of
that is rolled back.

The text has no SQL comments, because single-user mode gets it as one line.
"""

from typing import Final

_AS_OWNER: Final = "SECURITY DEFINER SET search_path = pg_catalog, pg_temp"
_SEQUENCES_MAX: Final = 2000
"""The most sequences that are examined, because each one takes a lock."""

_MEMORY: Final = f"""
CREATE OR REPLACE FUNCTION pg_catalog.sixfold_transaction_bytes() RETURNS bigint LANGUAGE plpgsql STABLE {_AS_OWNER} AS $$
BEGIN
  RETURN (SELECT used_bytes FROM pg_get_backend_memory_contexts() WHERE name = 'TopTransactionContext');
END $$;

CREATE OR REPLACE FUNCTION pg_catalog.sixfold_reset_all() RETURNS void LANGUAGE plpgsql AS $$ BEGIN RESET ALL; END $$;
"""

_SETTINGS: Final = """
CREATE OR REPLACE FUNCTION pg_catalog.sixfold_custom_settings(listed text[], guessed text[]) RETURNS jsonb
  LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  names text[] := ARRAY(SELECT DISTINCT lower(it) FROM unnest(guessed) AS it
                         WHERE it LIKE '%.%' AND current_setting(it, true) IS NOT NULL);
  present text[] := ARRAY(SELECT current_setting(it) FROM unnest(names) AS it);
  defaults text[];
  bytes record;
BEGIN
  BEGIN
    PERFORM set_config(it, current_setting(it), false) FROM unnest(listed || names) AS it;
    SELECT sixfold_transaction_bytes() AS warm, sixfold_transaction_bytes() AS before, sixfold_reset_all()::text,
           sixfold_transaction_bytes() AS after, set_config('sixfold.probe', '', false),
           sixfold_transaction_bytes() AS with_one_more INTO bytes;
    defaults := ARRAY(SELECT pg_catalog.current_setting(it) FROM pg_catalog.unnest(names) AS it);
    RAISE SQLSTATE 'SF001';
  EXCEPTION WHEN SQLSTATE 'SF001' THEN
  END;
  IF bytes.after = bytes.before AND bytes.with_one_more > bytes.after THEN
    RETURN (SELECT coalesce(jsonb_object_agg(name, value), '{}') FROM unnest(names, present, defaults) AS it (name, value, usual)
             WHERE value <> usual OR value = '');
  END IF;
  RETURN NULL;
END $$;
"""
"""The function returns NULL if a setting is missing. One statement takes all measurements, because each statement's
snapshot has a different size."""

_SEQUENCES: Final = f"""
CREATE OR REPLACE FUNCTION pg_catalog.sixfold_hidden_state() RETURNS jsonb LANGUAGE plpgsql {_AS_OWNER}
  SET lock_timeout = '100ms' AS $$
DECLARE
  contexts text[] := ARRAY(SELECT name FROM pg_get_backend_memory_contexts()
                            WHERE name IN ('Sequence values', 'Remote Con hash') OR name ~ '^PL/(Python|Perl|Tcl)');
  found_values jsonb := '{{}}';
  last_sequence text := '';
  last_value bigint;
  present bigint;
  it oid;
BEGIN
  IF array_remove(contexts, 'Sequence values') <> '{{}}' THEN
    RETURN jsonb_build_object('pin', 'state in dblink, PL/Python, PL/Perl or PL/Tcl');
  ELSIF contexts <> '{{}}' AND (SELECT count(*) FROM pg_sequence) > {_SEQUENCES_MAX} THEN
    found_values := jsonb_build_object('0', NULL);
    last_sequence := '0';
  ELSIF contexts <> '{{}}' THEN
    BEGIN last_value := lastval(); EXCEPTION WHEN object_not_in_prerequisite_state THEN END;
    FOR it IN SELECT oid FROM pg_sequence JOIN pg_class ON oid = seqrelid WHERE relpersistence <> 't' LOOP
      BEGIN
        present := currval(it);
        IF present = last_value THEN last_sequence := it; END IF;
        found_values := found_values || jsonb_build_object(
          it, CASE WHEN has_sequence_privilege(session_user, it, 'SELECT, USAGE') THEN present END);
      EXCEPTION WHEN object_not_in_prerequisite_state THEN
      END;
    END LOOP;
  END IF;
  RETURN jsonb_build_object('sequences', found_values, 'last_sequence', last_sequence);
END $$;

CREATE OR REPLACE FUNCTION pg_catalog.sixfold_take_sequences(given jsonb, last_sequence text) RETURNS boolean
  LANGUAGE plpgsql {_AS_OWNER} SET lock_timeout = '200ms' SET session_replication_role = replica AS $$
DECLARE
  is_whole boolean := true;
  has_last boolean := true;
  it record;
BEGIN
  BEGIN PERFORM lastval(); EXCEPTION WHEN object_not_in_prerequisite_state THEN has_last := false; END;
  FOR it IN SELECT key::oid::regclass AS name, value::bigint FROM jsonb_each_text(given) LOOP
    BEGIN
      BEGIN PERFORM currval(it.name); CONTINUE; EXCEPTION WHEN object_not_in_prerequisite_state THEN END;
      IF it.value IS NULL OR NOT has_sequence_privilege(session_user, it.name, 'USAGE, UPDATE') THEN
        RAISE insufficient_privilege;
      END IF;
      EXECUTE format('ALTER SEQUENCE %s RESTART WITH %s', it.name, it.value);
      IF it.name::oid::text = last_sequence AND NOT has_last THEN
        PERFORM nextval(it.name);
      ELSE
        PERFORM setval(it.name, it.value);
      END IF;
      RAISE SQLSTATE 'SF001';
    EXCEPTION WHEN SQLSTATE 'SF001' THEN WHEN OTHERS THEN is_whole := false;
    END;
  END LOOP;
  RETURN is_whole;
END $$;
"""
"""RESTART gives a sequence a new file, which the rollback drops again. So only the session keeps the value."""

_STATE: Final = r"""
CREATE OR REPLACE FUNCTION pg_catalog.sixfold_function_sources() RETURNS text LANGUAGE sql
  SET search_path = pg_catalog, pg_temp SET lock_timeout = '100ms' AS $$
  SELECT lower(string_agg(coalesce(pg_get_function_sqlbody(oid), prosrc) COLLATE "C", ' ')) FROM pg_proc
   WHERE oid >= 16384 AND pronamespace <> 'pg_catalog'::regnamespace AND prolang NOT IN (12, 13) $$;

CREATE OR REPLACE FUNCTION pg_catalog.sixfold_session_state(guessed text, path text) RETURNS text
  LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  names text[] := string_to_array(guessed, ',');
  state jsonb := sixfold_hidden_state();
  lowered text := sixfold_function_sources();
  listed jsonb;
  usual_path text;
  custom jsonb;
  pin text := CASE
    WHEN state ? 'pin' THEN state ->> 'pin'
    WHEN pg_my_temp_schema() <> 0 AND EXISTS (
      SELECT FROM pg_depend WHERE refclassid = 'pg_namespace'::regclass AND refobjid = pg_my_temp_schema())
      THEN 'temporary tables'
    WHEN EXISTS (SELECT FROM pg_listening_channels()) THEN 'LISTEN'
    WHEN EXISTS (SELECT FROM pg_cursor() WHERE is_holdable) THEN 'a cursor WITH HOLD'
    WHEN EXISTS (SELECT FROM pg_lock_status() WHERE locktype = 'advisory' AND pid = pg_backend_pid()) THEN 'advisory locks'
    WHEN strpos(lowered, 'setseed') > 0 THEN 'a database with a function that calls setseed' END;
BEGIN
  IF pin IS NULL THEN
    SELECT jsonb_object_agg(name, current_setting(name)), max(reset_val) FILTER (WHERE name = 'search_path')
      INTO listed, usual_path FROM pg_show_all_settings()
     WHERE source = 'session' AND name NOT IN ('transaction_isolation', 'transaction_read_only', 'transaction_deferrable');
    FOR attempt IN 1..3 LOOP
      custom := sixfold_custom_settings(ARRAY(SELECT jsonb_object_keys(listed)), names);
      EXIT WHEN custom IS NOT NULL;
      names := names || ARRAY(SELECT DISTINCT it[1] FROM regexp_matches(lowered, '[a-z_]\w*(?:\.[a-z_]\w*)+', 'g') AS it);
    END LOOP;
    pin := CASE WHEN custom IS NULL THEN 'a custom setting whose name is not known' END;
  END IF;
  state := CASE WHEN pin IS NOT NULL THEN jsonb_build_object('pin', pin) ELSE state || jsonb_build_object(
    'user', session_user, 'role', current_setting('role'), 'encoding', current_setting('client_encoding'),
    'settings', (listed - 'search_path' - 'client_encoding') || custom
                || CASE WHEN path = usual_path THEN '{}' ELSE jsonb_build_object('search_path', path) END,
    'reads_sequences', coalesce(strpos(lowered, 'currval') + strpos(lowered, 'lastval') > 0, false),
    'statements', (
      SELECT coalesce(jsonb_agg(jsonb_build_array(
               name, statement, from_sql, parameter_types::oid[]::bigint[], to_jsonb(it) -> 'result_types') ORDER BY name), '[]')
        FROM pg_prepared_statement() AS it WHERE name <> 'sixfold gateway')) END;
  RETURN encode(convert_to(state::text, 'UTF8'), 'hex');
END $$;

UPDATE pg_catalog.pg_proc SET proacl = NULL
 WHERE pronamespace = 'pg_catalog'::regnamespace AND proname LIKE 'sixfold%' AND proacl IS NOT NULL
"""
"""The function runs with the session's own privileges. `path` is the session's search_path, which the function
overrides."""

SESSION_FUNCTIONS: Final = " ".join((_MEMORY + _SETTINGS + _SEQUENCES + _STATE).split())
