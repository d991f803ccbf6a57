"""Checks IAM tokens for any engine.

A token that the deployment's access key has signed needs only the key file, so logins work while the API process
and the control plane are down. Only the control plane knows the access keys of individual users.
"""

import asyncio
import time
from collections.abc import Collection
from pathlib import Path

from clients.access import AccessClient
from cluster.security.roles import Action, Principal, denial_reason, is_allowed, key_id_in
from runtime.aws.signature import AccessKey, BadSignature, check_token, read_access_key
from runtime.network.endpoint_network import published
from volume.errors import VolumeError


class TokenCheck:
    """Verifies the signature and the address of IAM tokens."""

    def __init__(self, key_file: Path | None, access_client: AccessClient | None = None) -> None:
        self.reached_at: Collection[str] = ()
        """A token must name one of these addresses, because the clusters of a deployment share one access key."""
        self._key_file = key_file
        self._access_client = access_client

    async def refusal(self, user: str, token: str) -> str:
        """Return why the token is refused; empty if the user may log in."""
        if self._access_client and (key_id := key_id_in(token)):
            return await self._refusal_of_user(self._access_client, key_id, user, token)
        if self._key_file is None:
            return "this instance has no --key-file"
        if "/?" not in token:
            return "the password is not an IAM token"
        try:
            self._check(await asyncio.to_thread(read_access_key, self._key_file), user, token)
        except (BadSignature, OSError, ValueError) as error:
            return str(error)
        return ""

    async def _refusal_of_user(self, access_client: AccessClient, key_id: str, user: str, token: str) -> str:
        try:
            who, keys = await access_client.key_of(key_id)
            self._check(keys, user, token)
            reason = "" if is_allowed(who, Action.USE) else denial_reason(who, Action.USE, "a login")
        except (BadSignature, VolumeError) as error:
            who, reason = Principal("", key_id=key_id), str(error)
        if reason:
            await access_client.note(who, "", "IAM token", f"login user={user}", reason)
        return reason

    def _check(self, keys: AccessKey, user: str, token: str) -> None:
        address = check_token(keys, token, user, time.time())
        if address.replace("localhost:", "127.0.0.1:") not in {
            *self.reached_at,
            *map(published, self.reached_at),
        }:
            raise BadSignature(
                "AccessDenied", f"the token is for {address}, which is not an address of this cluster"
            )
