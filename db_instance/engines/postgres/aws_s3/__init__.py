"""Aurora's extensions `aws_s3` and `aws_commons`.

Their SQL (extension/) runs call.sh, which passes each request to the instance through named pipes (pipes.py).
Only the instance has the keys, and talks to the S3 server (transfers.py).
"""
