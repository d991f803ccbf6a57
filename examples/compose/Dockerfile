ARG BASE=python:3.11-slim-bookworm
FROM ${BASE}
RUN python3 -m venv /opt/app && /opt/app/bin/pip install --no-cache-dir boto3 'psycopg[binary]'
COPY app.py /
CMD ["/opt/app/bin/python", "-u", "/app.py"]
