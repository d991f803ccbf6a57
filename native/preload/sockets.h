/* The directory with the Unix sockets of an engine and its instance. */
#pragma once

#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>

#define SOCKETS "/sixfold/local/run/" /* only the deployment's owner can reach this directory */

static inline int is_in_sockets(const struct sockaddr_un *address) {
    return address->sun_family == AF_UNIX && memchr(address->sun_path, 0, sizeof address->sun_path) &&
           !strncmp(address->sun_path, SOCKETS, strlen(SOCKETS)) && !strchr(address->sun_path + strlen(SOCKETS), '/');
}
