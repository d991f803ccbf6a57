#include "sockets/tls.h"
#include "python/module.h"
#include "libraries.h"

#include <pthread.h>

enum { BIO_CTRL_PENDING = 10, SSL_ERROR_WANT_READ = 2, SSL_ERROR_ZERO_RETURN = 6 }; /* as in OpenSSL's headers */

static const char CAPSULE[] = "TLS session";

struct TlsSession {
    PyObject *owner; /* the ssl.SSLObject */
    void *ssl, *incoming, *outgoing;
    pthread_mutex_t lock;
};

static void free_session(PyObject *capsule) {
    TlsSession *session = PyCapsule_GetPointer(capsule, CAPSULE);
    pthread_mutex_destroy(&session->lock);
    Py_DECREF(session->owner);
    PyMem_Free(session);
}

static PyObject *new_session(PyObject *owner, void *ssl) {
    TlsSession *session = PyMem_Malloc(sizeof *session);
    PyObject *capsule = session ? PyCapsule_New(session, CAPSULE, free_session) : PyErr_NoMemory();
    if (!capsule) return PyMem_Free(session), NULL;
    *session =
        (TlsSession){Py_NewRef(owner), ssl, libssl.incoming(ssl), libssl.outgoing(ssl), PTHREAD_MUTEX_INITIALIZER};
    return capsule;
}

/* Calls `wrap_bio`, and returns its SSLObject and a capsule. That is None unless libssl has created just one session.
 */
PyObject *capture_tls_session(PyObject *Py_UNUSED(module), PyObject *wrap_bio) {
    u64 before = new_sessions.count;
    PyObject *owner = PyObject_CallNoArgs(wrap_bio);
    if (!owner) return NULL;
    bool is_known = new_sessions.count == before + 1;
    return Py_BuildValue("(NN)", owner, is_known ? new_session(owner, new_sessions.last) : Py_NewRef(Py_None));
}

bool parse_tls_session(PyObject *capsule, TlsSession **session) {
    *session = capsule == Py_None ? NULL : PyCapsule_GetPointer(capsule, CAPSULE);
    return *session || capsule == Py_None;
}

static bool has_bytes(void *bio) { return libssl.bio_control(bio, BIO_CTRL_PENDING, 0, NULL) > 0; }

static int decrypt_locked(const TlsSession *session, u8 *data, int size) {
    if (libssl.bio_write(session->incoming, data, size) != size) return -1;
    libssl.clear_errors(); /* SSL_get_error would report one that other code has left in this thread's queue */
    int filled = 0;
    while (has_bytes(session->incoming)) {
        int count = libssl.read(session->ssl, data + filled, size + TLS_RECORD_BYTES - filled);
        if (count <= 0) {
            int error = libssl.error(session->ssl, count);
            return error == SSL_ERROR_WANT_READ || (error == SSL_ERROR_ZERO_RETURN && filled) ? filled : -1;
        }
        filled += count;
    }
    return filled;
}

ssize_t tls_decrypt(TlsSession *session, u8 *data, size_t size) {
    ASSERT(size && size < INT_MAX / 2);
    pthread_mutex_lock(&session->lock);
    int plain = decrypt_locked(session, data, (int)size);
    pthread_mutex_unlock(&session->lock);
    if (plain < 0) libssl.clear_errors(); /* or this thread's other sessions would report them */
    return plain;
}

static int encrypt_locked(const TlsSession *session, const u8 *data, int size, u8 *to) {
    for (int at = 0, count; at < size; at += count)
        if ((count = libssl.write(session->ssl, data + at, size - at)) <= 0) return 0;
    int encrypted = libssl.bio_read(session->outgoing, to, TLS_ENCRYPTED_BYTES_MAX);
    return encrypted > 0 && encrypted < TLS_ENCRYPTED_BYTES_MAX ? encrypted : 0;
}

size_t tls_encrypt(TlsSession *session, const u8 *data, size_t size, u8 to[TLS_ENCRYPTED_BYTES_MAX]) {
    ASSERT(size && size <= TLS_PIECE_BYTES);
    pthread_mutex_lock(&session->lock);
    int encrypted = encrypt_locked(session, data, (int)size, to);
    pthread_mutex_unlock(&session->lock);
    if (!encrypted) libssl.clear_errors();
    return (size_t)encrypted;
}
