#include "base.h"

#include <stdio.h>

void fail_assertion(const char *file, int line, const char *condition) {
    fprintf(stderr, "%s:%d: assertion failed: %s. This is a bug in Sixfold; please report it.\n", file, line,
            condition);
    abort();
}
