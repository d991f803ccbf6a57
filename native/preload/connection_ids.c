/* Starts MySQL's connection IDs at a random number.
 *
 * A driver cancels a query by sending KILL with its session's ID over a new connection, which an endpoint may route
 * to another server. If all servers counted from 1, that would end the query of another client. MySQL has no setting
 * for this, but exports the function.
 */
#include <errno.h>
#include <stdint.h>
#include <sys/random.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { FIRST_ID_MAX = 1000 * 1000 * 1000 }; /* the gateway's IDs begin at 2^30 (endpoints/gateway/mysql/startup.py) */

/* These are null in other programs. Only a debug build has the last one, and it reserves the function for tests. */
extern void *session_manager __asm__("_ZN18Global_THD_manager11thd_managerE") __attribute__((weak));
extern void set_next_id(void *manager, uint32_t id) __asm__("_ZN18Global_THD_manager21set_thread_id_counterEj")
    __attribute__((weak));
extern void of_debug_build(void) __asm__("_Z10_db_enter_PKciS0_jP16_db_stack_frame_") __attribute__((weak));

int numbering_listen(int listener, int backlog) __asm__("listen");

/* The server has created its session manager when it begins to listen. It skips the IDs that are in use. */
int numbering_listen(int listener, int backlog) {
    if (set_next_id && &session_manager && session_manager && !of_debug_build) {
        uint32_t random;
        if (TEMP_FAILURE_RETRY(getrandom(&random, sizeof random, 0)) != sizeof random) return -1;
        set_next_id(session_manager, 1 + random % FIRST_ID_MAX);
    }
    return syscall(SYS_listen, listener, backlog);
}
