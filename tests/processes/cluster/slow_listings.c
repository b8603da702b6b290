// Makes each listing of a blob folder as slow as on a very busy machine. Load it with LD_PRELOAD.

#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <string.h>
#include <unistd.h>

DIR *opendir(const char *path) {
    DIR *(*next)(const char *) = dlsym(RTLD_NEXT, "opendir");
    if (strstr(path, "/data/blobs/")) {
        usleep(25000);
    }
    return next(path);
}
