/* Lets the instance check each TCP connection before its engine reads from it (db_instance/engines/admission.py).
 *
 * This is not a Python module: the engine loads it with LD_PRELOAD. It has no part in a
 * connection after `accept`, except for reporting the peer's address.
 */
#include <arpa/inet.h>
#include <errno.h>
#include <netinet/in.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "preload/sockets.h"

#define INSTANCE_SOCKET SOCKETS "admission"
#define OTHER_USER_HOST 0xC0000008 /* 192.0.0.8, as in cluster/routing/networks.py */

/* The C libraries declare these functions with different types, so ours get their names from the assembler. */
int checked_accept(int listener, struct sockaddr *peer, socklen_t *size) __asm__("accept");
int checked_accept4(int listener, struct sockaddr *peer, socklen_t *size, int flags) __asm__("accept4");
int checked_peer(int connection, struct sockaddr *peer, socklen_t *size) __asm__("getpeername");
int proving_bind(int listener, const struct sockaddr *address, socklen_t size) __asm__("bind");

/* The instance puts a directory at the path of the server's socket, so a server without this library cannot start. */
int proving_bind(int listener, const struct sockaddr *address, socklen_t size) {
    struct sockaddr_un own = {0};
    if (address && size <= sizeof own && is_in_sockets(memcpy(&own, address, size))) {
        rmdir(own.sun_path);
    }
    return syscall(SYS_bind, listener, address, size);
}

/* The engines trust Unix sockets, and a plugin may open one anywhere. Outside SOCKETS, only the engine's own processes
 * may connect: the kernel reports the id 0 for a process outside the PID namespace. */
static int is_private(int connection) {
    struct sockaddr_un own = {0};
    struct ucred peer = {0};
    socklen_t own_size = sizeof own, peer_size = sizeof peer;
    return (getsockname(connection, (struct sockaddr *)&own, &own_size) == 0 && is_in_sockets(&own)) ||
           (getsockopt(connection, SOL_SOCKET, SO_PEERCRED, &peer, &peer_size) == 0 && peer.pid != 0);
}

static int is_internet(int connection) {
    int family = 0;
    socklen_t size = sizeof family;
    return getsockopt(connection, SOL_SOCKET, SO_DOMAIN, &family, &size) != 0 || family != AF_UNIX;
}

/* The instance marks the socket itself, so the mark ends with the connection, and every thread and child sees it.
 * A mark that cannot be read counts as set. */
static int is_of_other_user(int connection) {
    int mark = 0, saved = errno;
    socklen_t size = sizeof mark;
    int is_other = getsockopt(connection, IPPROTO_IP, IP_MINTTL, &mark, &size) ? is_internet(connection) : mark == 1;
    errno = saved;
    return is_other;
}

static void name_other_user(struct sockaddr *peer, socklen_t *size, socklen_t capacity) {
    struct sockaddr_in other = {.sin_family = AF_INET, .sin_addr = {htonl(OTHER_USER_HOST)}};
    if (capacity >= sizeof other) {
        other.sin_port = ((struct sockaddr_in *)peer)->sin_port; /* IPv6 has it at the same offset */
    }
    memcpy(peer, &other, capacity < sizeof other ? capacity : sizeof other);
    *size = sizeof other;
}

typedef enum { REFUSED = 0, ADMITTED = 1, TAKEN_OVER = 2 } Verdict;

/* Send the connection to the instance, which answers with one byte unless it refuses the client. */
static Verdict ask_instance(int connection) {
    const struct sockaddr_un address = {.sun_family = AF_UNIX, .sun_path = INSTANCE_SOCKET};
    union {
        struct cmsghdr header;
        char bytes[CMSG_SPACE(sizeof connection)];
    } control = {.header = {CMSG_LEN(sizeof connection), SOL_SOCKET, SCM_RIGHTS}};
    char byte = 0;
    struct iovec data = {&byte, 1};
    struct msghdr question = {.msg_iov = &data, .msg_iovlen = 1};
    question.msg_control = &control;
    question.msg_controllen = sizeof control;
    memcpy(CMSG_DATA(&control.header), &connection, sizeof connection);

    int instance = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (instance < 0) {
        return REFUSED;
    }
    int answered = TEMP_FAILURE_RETRY(connect(instance, (const struct sockaddr *)&address, sizeof address)) == 0 &&
                   TEMP_FAILURE_RETRY(sendmsg(instance, &question, MSG_NOSIGNAL)) == 1 &&
                   TEMP_FAILURE_RETRY(recv(instance, &byte, 1, 0)) == 1;
    close(instance);
    return answered && (byte == ADMITTED || byte == TAKEN_OVER) ? (Verdict)byte : REFUSED;
}

/* The instance relays this connection. The engine gets a socket without one, as after a reset. */
static int without_connection(int connection, int flags) {
    int family = AF_INET;
    socklen_t size = sizeof family;
    getsockopt(connection, SOL_SOCKET, SO_DOMAIN, &family, &size);
    close(connection);
    return socket(family, SOCK_STREAM | flags, 0);
}

int checked_accept4(int listener, struct sockaddr *peer, socklen_t *size, int flags) {
    socklen_t capacity = peer && size ? *size : 0;
    int connection = syscall(SYS_accept4, listener, peer, size, flags);
    if (connection < 0) {
        return connection;
    }
    Verdict verdict = is_internet(connection) ? ask_instance(connection) : is_private(connection) ? ADMITTED : REFUSED;
    if (verdict == TAKEN_OVER) {
        return without_connection(connection, flags);
    }
    if (verdict == REFUSED) {
        /* Reset the connection and discard its data. After an error of `accept`, the engine would pause for everyone.
         */
        const struct sockaddr nowhere = {.sa_family = AF_UNSPEC};
        if (connect(connection, &nowhere, sizeof nowhere) != 0) {
            close(connection);
            errno = ECONNABORTED;
            return -1;
        }
    } else if (capacity && is_of_other_user(connection)) {
        name_other_user(peer, size, capacity);
    }
    return connection;
}

int checked_accept(int listener, struct sockaddr *peer, socklen_t *size) {
    return checked_accept4(listener, peer, size, 0);
}

int checked_peer(int connection, struct sockaddr *peer, socklen_t *size) {
    socklen_t capacity = size ? *size : 0;
    int result = syscall(SYS_getpeername, connection, peer, size);
    if (result == 0 && is_of_other_user(connection)) {
        name_other_user(peer, size, capacity);
    }
    return result;
}
