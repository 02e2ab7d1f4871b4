/* A slow disk below the SSTables of a process, for LD_PRELOAD. See slow_disk.py.
 *
 * It has a page cache of its own, which is empty at the start and after slow_disk_forget(). A read of other pages is cold.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <unistd.h>

#define PAGE 4096
static unsigned char cached[1 << 24]; /* by a hash of file and page */
int slow_disk_reads, slow_disk_locked_reads; /* cold ones; and those with the interpreter lock */
static __thread long thread_reads;

void slow_disk_forget(void) {
    memset(cached, 0, sizeof cached);
    slow_disk_reads = slow_disk_locked_reads = 0;
}

static int is_table(int file, struct stat *status) {
    char link[64], path[4096];
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    ssize_t length = readlink(link, path, sizeof path - 1);
    path[length < 0 ? 0 : length] = 0;
    return strstr(path, ".sst") && !fstat(file, status);
}

/* Returns whether some page was cold. */
static int cache(struct stat *status, off_t begin, off_t end) {
    uint64_t base = ((uint64_t)status->st_ino << 32 ^ status->st_size) * 0x9E3779B97F4A7C15u >> 40;
    int is_cold = 0;
    for (off_t page = begin / PAGE; page * PAGE < end && page * PAGE < status->st_size; page++) {
        is_cold |= !cached[(base + page) % sizeof cached];
        cached[(base + page) % sizeof cached] = 1;
    }
    return is_cold;
}

/* Tells the test who reads, and waits until it closes the connection. */
static void wait_for_test(const char *path, char reader) {
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    strncpy(address.sun_path, path, sizeof address.sun_path - 1);
    int connection = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (!connect(connection, (struct sockaddr *)&address, sizeof address) && send(connection, &reader, 1, MSG_NOSIGNAL) == 1)
        recv(connection, &reader, 1, 0);
    close(connection);
}

ssize_t pread(int file, void *buffer, size_t size, off_t at) {
    struct stat status;
    if (is_table(file, &status) && cache(&status, at, at + size)) {
        int is_locked = ((int (*)(void))dlsym(RTLD_DEFAULT, "PyGILState_Check"))();
        const char *path = getenv("SLOW_DISK_SOCKET");
        __atomic_fetch_add(&slow_disk_reads, 1, __ATOMIC_RELAXED);
        __atomic_fetch_add(&slow_disk_locked_reads, is_locked, __ATOMIC_RELAXED);
        thread_reads++;
        if (path)
            wait_for_test(path, syscall(SYS_gettid) == getpid() ? 'm' : is_locked ? 'l' : 'w');
    }
    return syscall(SYS_pread64, file, buffer, size, at);
}

ssize_t pread64(int file, void *buffer, size_t size, off64_t at) { return pread(file, buffer, size, at); }

int getrusage(__rusage_who_t who, struct rusage *usage) {
    int result = syscall(SYS_getrusage, who, usage);
    usage->ru_inblock += thread_reads;
    return result;
}

/* What a compaction has written is in the page cache. The files of a flush are not: RocksDB drops their pages. */
static int synced(long call, int file) {
    char thread[16] = "";
    struct stat status;
    prctl(PR_GET_NAME, thread);
    if (!strncmp(thread, "rocksdb:", 8) && is_table(file, &status))
        cache(&status, 0, status.st_size);
    return syscall(call, file);
}

int fsync(int file) { return synced(SYS_fsync, file); }
int fdatasync(int file) { return synced(SYS_fdatasync, file); }
