/* Delays each pread of a process, and counts it. Also delays the syncs of one process. For LD_PRELOAD; see network_disk.py. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

static volatile struct { uint64_t delay_us, reads, main_thread_reads, sync_pid, sync_us, blocking_syncs; } *shared;
static __thread int is_main_thread;

__attribute__((constructor)) static void map_shared_file(void) {
    int file = open(getenv("NETWORK_DISK"), O_RDWR);
    shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (shared == MAP_FAILED)
        abort();
    close(file);
    is_main_thread = 1;
}

ssize_t pread(int file, void *buffer, size_t size, off_t at) {
    if (shared && shared->delay_us) {
        __atomic_fetch_add(&shared->reads, 1, __ATOMIC_RELAXED);
        __atomic_fetch_add(&shared->main_thread_reads, is_main_thread, __ATOMIC_RELAXED);
        usleep(shared->delay_us);
    }
    return syscall(SYS_pread64, file, buffer, size, at);
}

ssize_t pread64(int file, void *buffer, size_t size, off64_t at) { return pread(file, buffer, size, at); }

static int has_slow_syncs(void) { return shared && shared->sync_us && shared->sync_pid == (uint64_t)getpid(); }

static int sync_slowly(long call, int file) {
    if (has_slow_syncs()) {
        int (*has_interpreter_lock)(void) = dlsym(RTLD_DEFAULT, "PyGILState_Check");
        if (is_main_thread || (has_interpreter_lock && has_interpreter_lock()))
            __atomic_fetch_add(&shared->blocking_syncs, 1, __ATOMIC_RELAXED);
        usleep(shared->sync_us);
    }
    return syscall(call, file);
}

int fsync(int file) { return sync_slowly(SYS_fsync, file); }
int fdatasync(int file) { return sync_slowly(SYS_fdatasync, file); }

/* A sync that the kernel runs cannot be delayed here. So it is refused, and the node gives its syncs to a thread. */
long syscall(long call, ...) {
    static long (*real)(long, ...);
    long words[6];
    va_list given;
    if (call == SYS_io_submit && has_slow_syncs()) {
        errno = ENOSYS;
        return -1;
    }
    va_start(given, call);
    for (int at = 0; at < 6; at++)
        words[at] = va_arg(given, long);
    va_end(given);
    if (!real)
        real = dlsym(RTLD_NEXT, "syscall");
    return real(call, words[0], words[1], words[2], words[3], words[4], words[5]);
}
