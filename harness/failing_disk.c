/* Fails chosen syncs, writes, links and renames of a process. For LD_PRELOAD; see failing_disk.py. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

#define TEXT_BYTES 1024
#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

static struct {
    volatile int64_t error, calls, first, last;
    char pattern[TEXT_BYTES], failed[TEXT_BYTES];
} *shared;

__attribute__((constructor)) static void map_shared_file(void) {
    int file = open(getenv("FAILING_DISK"), O_RDWR);
    shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (shared == MAP_FAILED)
        abort();
    close(file);
}

/* Returns whether this call is to fail, and then sets errno. */
static int fails_at(const char *kind, const char *path) {
    char call[TEXT_BYTES], thread[16] = "";
    int error = shared ? shared->error : 0;
    if (!error || strstr(path, "/LOG")) /* RocksDB writes its text log at any time, and ignores errors. */
        return 0;
    prctl(PR_GET_NAME, thread);
    snprintf(call, sizeof call, "%s %s %s", kind, thread, path);
    if (fnmatch(shared->pattern, call, 0))
        return 0;
    int64_t number = __atomic_add_fetch(&shared->calls, 1, __ATOMIC_SEQ_CST);
    if (number < shared->first || number > shared->last)
        return 0;
    if (number == shared->first)
        strcpy(shared->failed, call);
    errno = error;
    return 1;
}

static int fails(const char *kind, int file) {
    char name[32], path[TEXT_BYTES - 32] = "";
    if (!shared || !shared->error)
        return 0;
    snprintf(name, sizeof name, "/proc/self/fd/%d", file);
    return readlink(name, path, sizeof path - 1) > 0 && fails_at(kind, path);
}

int fsync(int file) { return fails("sync", file) ? -1 : REAL(fsync)(file); }
int fdatasync(int file) { return fails("sync", file) ? -1 : REAL(fdatasync)(file); }
int link(const char *from, const char *to) { return fails_at("link", to) ? -1 : REAL(link)(from, to); }
int rename(const char *from, const char *to) { return fails_at("rename", to) ? -1 : REAL(rename)(from, to); }

ssize_t writev(int file, const struct iovec *parts, int count) {
    return fails("write", file) ? -1 : REAL(writev)(file, parts, count);
}

ssize_t pwrite(int file, const void *data, size_t size, off_t at) {
    return fails(fcntl(file, F_GETFL) & O_DSYNC ? "write-through" : "write", file) ? -1 : REAL(pwrite)(file, data, size, at);
}

/* A failed write leaves half of its bytes behind. Signal handlers write to sockets, and must get no further than `fstat`. */
ssize_t write(int file, const void *data, size_t size) {
    struct stat status;
    if (fstat(file, &status) || !S_ISREG(status.st_mode) || !fails("write", file))
        return syscall(SYS_write, file, data, size);
    int error = errno;
    syscall(SYS_write, file, data, size / 2);
    errno = error;
    return -1;
}
