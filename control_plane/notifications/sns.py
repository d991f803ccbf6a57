"""Publishes a message to SNS at the fallback. A topic's ARN is only a parameter, and never chooses a host."""

import http.client
import re
from collections.abc import Mapping
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Final
from urllib.parse import urlencode

from cluster.event_subscriptions import region_of_topic
from runtime.aws.fallback import read_fallback
from runtime.aws.fallback_connection import ACCOUNT_HEADER, connection_to
from runtime.aws.signature import ALGORITHM

_SILENCE_S_MAX: Final = 5.0
"""The control plane waits for a running request when it stops."""

_RESPONSE_BYTES_MAX: Final = 4096


class NotPublished(Exception):
    """The fallback has not confirmed a message. The text says why."""


def publish(fallback_file: Path, topic: str, parameters: Mapping[str, str]) -> None:
    """Call the action Publish. This blocks, and raises NotPublished."""
    if not region_of_topic(topic):
        raise NotPublished("its topic is not the ARN of an SNS topic")
    url = _url_in(fallback_file)
    body = urlencode(
        {"Action": "Publish", "Version": "2010-03-31", "TopicArn": topic, **parameters}, errors="replace"
    )
    try:
        with closing(connection_to(url, _SILENCE_S_MAX)) as connection:
            connection.request("POST", "/", body, _headers(topic))
            reply = connection.getresponse()
            content = reply.read(_RESPONSE_BYTES_MAX).decode(errors="replace")
    except (OSError, ValueError, http.client.HTTPException) as error:
        raise NotPublished(
            f"the fallback at {url} did not answer ({type(error).__name__}): check that it runs"
        ) from None
    if reply.status != 200 or "<MessageId>" not in content:
        code = found[1] if (found := re.search(r"<Code>(\w+)</Code>", content)) else f"status {reply.status}"
        raise NotPublished(f"the fallback at {url} did not accept a message for {topic} ({code})")


def _url_in(fallback_file: Path) -> str:
    try:
        url = read_fallback(fallback_file)
    except (OSError, ValueError) as error:
        raise NotPublished(str(error)) from None
    if not url:
        raise NotPublished("SNS needs `sixfold up --aws-fallback URL` on each machine with a control plane")
    return url


def _headers(topic: str) -> dict[str, str]:
    """An emulator reads the service and the region from the signature, and does not verify it."""
    now = datetime.now(UTC)
    credential = f"test/{now:%Y%m%d}/{region_of_topic(topic)}/sns/aws4_request"
    return {
        "Authorization": f"{ALGORITHM} Credential={credential}, SignedHeaders=host, Signature={64 * '0'}",
        "Content-Type": "application/x-www-form-urlencoded",
        "X-Amz-Date": f"{now:%Y%m%dT%H%M%SZ}",
        ACCOUNT_HEADER: topic.split(":")[4],
    }
