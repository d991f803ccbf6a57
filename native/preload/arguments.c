/* Replaces each argument `@SIXFOLD_ARGUMENT_n` with the value of that environment variable, before `main` runs.
 *
 * Every user can read a process's command line, but only its own user can read its environment
 * (engines/private_arguments.py).
 */
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define PLACEHOLDER "@SIXFOLD_ARGUMENT_"

static void replace_placeholders(int count, char **arguments) {
    for (int at = 1; at < count; at++) {
        char *value = strncmp(arguments[at], PLACEHOLDER, strlen(PLACEHOLDER)) ? NULL : getenv(arguments[at] + 1);
        if (!value) continue;
        memset(arguments[at], 0, strlen(arguments[at])); /* it would follow each title of PostgreSQL's processes */
        arguments[at] = value;
    }
}

#ifdef __GLIBC__
__attribute__((constructor)) static void find_arguments(int count, char **arguments) {
    replace_placeholders(count, arguments);
}
#else
/* Other C libraries pass nothing to a constructor. The stack has the count, the arguments, NULL and the environment. */
__attribute__((constructor)) static void find_arguments(void) {
    char **end = environ - 1;
    long count = 0;
    while ((long)end[-count - 1] != count) count++;
    replace_placeholders((int)count, end - count);
}
#endif
