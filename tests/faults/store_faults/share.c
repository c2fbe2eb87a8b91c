/* LD_PRELOAD shim that makes libc calls fail as they do on network and VM shares. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/types.h>
#include <unistd.h>

static int refuse(int code) {
    errno = code;
    return -1;
}

int link(const char *from, const char *to) { return refuse(EPERM); }
int linkat(int a, const char *from, int b, const char *to, int flags) { return refuse(EPERM); }
int chmod(const char *path, mode_t mode) { return refuse(EPERM); }
int fchmod(int file, mode_t mode) { return refuse(EPERM); }
int fchmodat(int at, const char *path, mode_t mode, int flags) { return refuse(EPERM); }
int futimens(int file, const struct timespec times[2]) { return refuse(EPERM); }
int utimensat(int at, const char *path, const struct timespec times[2], int flags) { return refuse(EPERM); }
int fallocate(int file, int mode, off_t from, off_t bytes) { return refuse(EOPNOTSUPP); }
int fallocate64(int file, int mode, off64_t from, off64_t bytes) { return refuse(EOPNOTSUPP); }
int posix_fadvise(int file, off_t from, off_t bytes, int advice) { return ENOSYS; }
int posix_fadvise64(int file, off64_t from, off64_t bytes, int advice) { return ENOSYS; }

int fsync(int file) {
    struct stat found;
    if (fstat(file, &found) == 0 && S_ISDIR(found.st_mode)) return refuse(EINVAL);
    return syscall(SYS_fsync, file);
}

int flock(int file, int operation) {
    if (getenv("WITHOUT_LOCKS")) return refuse(ENOLCK);
    return syscall(SYS_flock, file, operation);
}
