/* Delays each pread of a process, and counts it. For LD_PRELOAD; see network_disk.py. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

static volatile struct { uint64_t delay_us, reads, main_thread_reads; } *shared;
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
