"""Aurora's extensions `aws_s3` and `aws_commons`.

Their SQL (extension/) runs call.sh, which passes each request to the instance through named pipes (pipes.py).
Only the instance has the keys, and talks to the S3 server (transfers.py).

No argument becomes part of a command line or of a host name. The extension is only SQL, so it needs no
compiler and fits every version.

An import runs as its caller, including its DDL. The caller creates a temporary table of a `file_fdw` wrapper
whose program is fixed, and inserts from it. If a privileged function created that table, event triggers would
run as the superuser.

An export's only privileged access to user objects is COPY of a plain table with `text` or `bytea` columns,
after the caller has run the query and the output functions. That form of COPY plans nothing, whereas a query
would evaluate the expressions of the table's indexes. Rows of over 250 columns are stored as JSON and need a
query, so their table is refused if anything depends on it. A second request completes the upload, because a
failed COPY closes its pipe as a successful one does.

A privileged function learns its caller from an argument whose domain checks `current_user`. So a grant on a
documented function is all that a role needs, and calling the internal functions gives it nothing more.
"""
