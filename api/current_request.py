"""Properties of the request that is being answered, which app.py sets for its task."""

from contextvars import ContextVar
from typing import Final

from runtime.aws.signature import REGION

REQUEST_ID: Final = ContextVar("request_id", default="")
"""The ID that the response carries in its header and in its body."""

REQUEST_REGION: Final = ContextVar("region", default=REGION)
"""The region in the request's signature. The request's names, and the resources that it creates, belong to it."""

IS_TERRAFORM: Final = ContextVar("is_terraform", default=False)
"""Whether the client is Terraform's AWS provider."""
