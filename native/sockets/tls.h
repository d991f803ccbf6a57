/* Encrypts and decrypts with a session of Python's `ssl` module, but without the interpreter and its GIL.
 *
 * Python makes the handshake, and checks the certificates. One thread may then decrypt while another one encrypts, as
 * long as Python does not use the session.
 */
#pragma once
#include "python/api.h"

enum { TLS_RECORD_BYTES = 16 * 1024, TLS_PIECE_BYTES = 6 * TLS_RECORD_BYTES };
enum { TLS_ENCRYPTED_BYTES_MAX = TLS_PIECE_BYTES + 4096 };

typedef struct TlsSession TlsSession;

/* Converts a capsule of `capture_tls_session`, or None to NULL. The result is borrowed from it. */
bool parse_tls_session(PyObject *capsule, TlsSession **session);

/* Replaces `size` received bytes with the plaintext of the records that are now complete, and returns its size. `data`
 * needs room for TLS_RECORD_BYTES more. Returns -1 if the session is closed, or has failed. */
ssize_t tls_decrypt(TlsSession *session, u8 *data, size_t size);

/* Encrypts 1 to TLS_PIECE_BYTES bytes. Returns the size of the result, or 0 if the session has failed. */
size_t tls_encrypt(TlsSession *session, const u8 *data, size_t size, u8 to[TLS_ENCRYPTED_BYTES_MAX]);
