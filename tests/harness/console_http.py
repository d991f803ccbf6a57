"""Sends HTTP requests to the console, without a browser."""

import json
from http.client import HTTPConnection


def link_of(cluster):
    return cluster.must("console", "--print").strip()


def send(cluster, path, fields=None, headers=None):
    connection = HTTPConnection(cluster.spec().process("api").address, timeout=60)
    body = None if fields is None else json.dumps(fields)
    connection.request("GET" if fields is None else "POST", path, body, headers or {})
    response = connection.getresponse()
    text = response.read().decode()
    connection.close()
    return response.status, json.loads(text) if text.startswith("{") else text, response.headers


def sign_in(cluster, link):
    status, answer, headers = send(cluster, "/console/sign-in", {"code": link.partition("#code=")[2]})
    assert status == 200, answer
    return {"Cookie": headers["Set-Cookie"].partition(";")[0], "X-Sixfold-Proof": answer["proof"]}
