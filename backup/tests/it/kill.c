/* Preloaded into pvc-backup, kills it just before its KILL_BEFORE-th change to the packs and the index of a repository.
 * A change is the rename that completes a file, or the deletion of a complete one. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* The repository's files are reached through its open directory. Those of the cache are not. */
static const char HELD[] = "/proc/self/fd/";
static const char UNFINISHED = '#';
static atomic_int changes;

static void count(const char *path) {
    if (strncmp(path, HELD, strlen(HELD)) != 0 || strchr(path, UNFINISHED))
        return;
    if ((strstr(path, "/data/") || strstr(path, "/index/")) && ++changes >= atoi(getenv("KILL_BEFORE")))
        raise(SIGKILL);
}

int rename(const char *from, const char *to) {
    count(to);
    return renameat(AT_FDCWD, from, AT_FDCWD, to);
}

int unlink(const char *path) {
    count(path);
    return unlinkat(AT_FDCWD, path, 0);
}
