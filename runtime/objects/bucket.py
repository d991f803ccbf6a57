"""The object store (store.py) for S3, Google Cloud Storage and Azure. obstore is imported lazily."""

import asyncio
import atexit
import os
import re
import sys
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from datetime import timedelta
from functools import cache
from typing import Any, Final, NamedTuple

from runtime.loops import poll_until_blocking
from runtime.objects.access import ARCHIVE_KEY, CA_BUNDLE, MACHINE_ROLE, ObjectStoreAccess
from runtime.objects.store import PAGE_NAMES
from volume.errors import InvalidRequest, ObjectExists, ObjectMissing, StoreUnavailable
from volume.limits import MIB

_CLIENT: Final = {"timeout": "120s", "connect_timeout": "5s"}
_RETRIES: Final = {"max_retries": 2, "retry_timeout": timedelta(seconds=10)}
"""obstore retries only briefly, so that `status` reports a problem soon. Callers have their own retries."""

_UNTRUSTED: Final = (
    "is not signed by a trusted CA; for S3, set AWS_CA_BUNDLE to the CA's certificate and repeat the command"
)
_CERTIFICATE_ERRORS: Final = {
    "UnknownIssuer": _UNTRUSTED,
    "BadSignature": _UNTRUSTED,
    "NotValidForName": "is for another host; use a name that the certificate lists",
    "Expired": "has expired; renew it",
    "NotValidYet": "is not valid yet; check this machine's clock",
    "CaUsedAsEndEntity": "is a CA's certificate (CA:TRUE); give the server one with CA:FALSE, and name its issuer in AWS_CA_BUNDLE",
}
"""Explanations, keyed by the error's name in obstore's TLS library."""

_PART_BYTES: Final = 8 * MIB
"""A stream moves in requests of this size, so that the client's timeout does not limit its length."""
_ABORT_S: Final = 30.0

_EXIT_S: Final = 2.0
_EXIT_POLL_S: Final = 0.002


class Download(NamedTuple):
    """An object that is being read."""

    size: int
    encoding: str
    """Its Content-Encoding."""
    parts: AsyncIterator[bytes]
    """Raises StoreUnavailable unless it yields all bytes of one version of the object."""


class Bucket:
    """An `ObjectStore` in a cloud bucket."""

    def __init__(self, access: ObjectStoreAccess, *, kms_key: str = "") -> None:
        access.check()
        from obstore import exceptions, store

        _wait_for_callbacks_at_exit()
        self.url = access.url
        self._access = access
        self._errors = exceptions
        options: dict[str, Any] = {
            "config": {
                name: value
                for name, value in access.keys.items()
                if name not in (MACHINE_ROLE, ARCHIVE_KEY, CA_BUNDLE)
            },
            "client_options": {**_CLIENT, "allow_http": access.keys.get("endpoint", "").startswith("http:")},
            "retry_config": _RETRIES,
        }
        if kms_key:
            options["config"] |= {"aws_server_side_encryption": "aws:kms", "aws_sse_kms_key_id": kms_key}
        if CA_BUNDLE in access.keys:
            options["client_options"]["root_certificate"] = access.keys[CA_BUNDLE]
        try:
            with _hidden_variables(() if MACHINE_ROLE in access.keys else ("AWS_", "GOOGLE_", "AZURE_")):
                self._store = store.from_url(access.url, **options)
        except (exceptions.BaseError, ValueError) as error:  # the text may quote a part of a key
            if "certificate" in str(error).lower() and CA_BUNDLE in access.keys:
                raise InvalidRequest(
                    f"open {self.url}: a certificate in AWS_CA_BUNDLE is malformed"
                ) from None
            raise InvalidRequest(f"open {self.url}: its keys are incomplete or malformed") from None

    async def put(self, name: str, data: bytes, *, replace: bool = False) -> None:
        with self._doing(f"write {name}"):
            try:
                await self._store.put_async(
                    name, data, mode="overwrite" if replace else "create", use_multipart=False
                )
            except self._errors.AlreadyExistsError:
                if replace:  # obstore raises this error for every 409
                    raise
                raise ObjectExists(f"write {name} in {self.url}: it exists") from None

    async def get(self, name: str, offset: int = 0, size: int | None = None) -> bytes:
        with self._doing(f"read {name}"), suppress(FileNotFoundError):
            if size is not None:
                return bytes(await self._store.get_range_async(name, start=offset, length=size))
            return bytes(await (await self._store.get_async(name)).bytes_async())[offset:]
        raise ObjectMissing(f"{self.url} has no {name}")

    async def download(self, name: str) -> Download:
        """Begin to read an object of any size. Raises ObjectMissing."""
        with self._doing(f"read {name}"), suppress(FileNotFoundError):
            head = await self._store.get_async(name, options={"head": True})
            size, encoding = head.meta["size"], head.attributes.get("Content-Encoding", "")
            return Download(size, encoding, self._parts(name, size, head.meta["e_tag"]))
        raise ObjectMissing(f"{self.url} has no {name}")

    async def _parts(self, name: str, size: int, version: str | None) -> AsyncIterator[bytes]:
        for start in range(0, size, _PART_BYTES):
            end = min(start + _PART_BYTES, size)
            with self._doing(f"read {name}"):
                found = await self._store.get_async(name, options={"range": (start, end)})
                is_same = (found.meta["e_tag"], found.meta["size"]) == (version, size)
                part = bytes(await found.bytes_async())
            if not is_same or len(part) != end - start:
                raise StoreUnavailable(f"read {name} in {self.url}: it was replaced, or arrived incomplete")
            yield part

    @asynccontextmanager
    async def uploading(self, name: str) -> AsyncIterator[Callable[[bytes], Awaitable[None]]]:
        """Yield a function that appends to an object of any size. The object is stored, or replaced, only if the
        block ends without an exception."""
        queue = asyncio.Queue[bytes | Exception | None](1)

        async def parts() -> AsyncIterator[bytes]:
            while (part := await queue.get()) is not None:
                if isinstance(part, Exception):
                    raise part  # obstore then aborts the multipart upload, which a cancellation would not do
                yield part

        async def upload() -> None:
            with self._doing(f"write {name}"):
                await self._store.put_async(name, parts(), chunk_size=_PART_BYTES, max_concurrency=2)

        async def write(part: bytes | None) -> None:
            putting = asyncio.create_task(queue.put(part))
            try:
                await asyncio.wait([putting, task], return_when=asyncio.FIRST_COMPLETED)
            finally:
                putting.cancel()
            if task.done():
                task.result()

        task = asyncio.create_task(upload())
        try:
            yield write
        except BaseException:
            with suppress(StoreUnavailable, TimeoutError):
                async with asyncio.timeout(_ABORT_S):
                    if queue.full():
                        queue.get_nowait()
                    queue.put_nowait(ValueError("the upload was aborted"))
                    await task
            raise
        await write(None)
        await task

    async def listing(self, folder: str = "", after: str = "") -> AsyncGenerator[dict[str, int], None]:
        with self._doing("list objects"):
            async for page in self._store.list(folder or None, offset=after or None, chunk_size=PAGE_NAMES):
                yield {each["path"]: each["size"] for each in page}

    async def delete(self, names: Sequence[str]) -> None:
        with self._doing("delete objects"):
            try:
                await self._store.delete_async(list(names))
            except FileNotFoundError:  # some stores abort the batch at a missing object
                for name in names:
                    with suppress(FileNotFoundError):
                        await self._store.delete_async(name)

    @contextmanager
    def _doing(self, doing: str) -> Iterator[None]:
        try:
            yield
        except (self._errors.BaseError, OSError, ValueError, NotImplementedError) as error:
            reason = _reason(
                self._access.without_secrets(str(error)), self._access.keys.get("endpoint", self.url)
            )
            raise StoreUnavailable(f"{doing} in {self.url}: {reason}") from None


def _reason(text: str, server: str) -> str:
    """Reduce obstore's error to one line. Keep only the codes of a server's response, since the
    rest may quote the request."""
    if status := re.search(r"status code: (\d{3}[A-Za-z ]*)", text):
        code = re.search(r"<Code>(\w+)</Code>", text)
        return f"the store answers {status[1].strip()}" + (f" ({code[1]})" if code else "")
    if rejected := re.search(r"InvalidCertificate\((?:\s*Other\w*\()*\s*(\w+)", text):
        why = _CERTIFICATE_ERRORS.get(rejected[1].removesuffix("Context"), f"is invalid ({rejected[1]})")
        return f"the TLS certificate of {server} {why}"
    if "error sending request" in text:
        return "the store cannot be reached, or does not answer"
    return text.partition("\n")[0][:200]


@cache
def _wait_for_callbacks_at_exit() -> None:
    """Delay exit until obstore's native threads, which deliver its results, no longer run Python code.

    If the interpreter is finalized while one does, it terminates the thread, and the whole process aborts.
    """

    def have_returned() -> bool:
        return sys._current_frames().keys() <= {each.ident for each in threading.enumerate()}

    atexit.register(poll_until_blocking, have_returned, _EXIT_POLL_S, _EXIT_S)


@contextmanager
def _hidden_variables(prefixes: tuple[str, ...]) -> Iterator[None]:
    """Hide inherited credentials, such as an old session token, which obstore would mix with the explicit ones."""
    hidden = {name: os.environ.pop(name) for name in list(os.environ) if name.startswith(prefixes)}
    try:
        yield
    finally:
        os.environ.update(hidden)
