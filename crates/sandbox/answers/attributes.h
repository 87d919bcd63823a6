/* What `files.c` and `rows.c` share: the kernel's layouts, and the arguments of a call. */
#include "library.h"

enum { NO_FOLLOW = 0x100, NO_AUTOMOUNT = 0x800, EMPTY_PATH = 0x1000, BASIC_AND_BIRTH = 0xfff };
enum { TYPE = 0170000, FOLDER = 0040000, REGULAR = 0100000, LINK = 0120000 };
enum { MISSING = -2, DEVICE = 0xff, FOLDER_BYTES = 4096, SECOND = 1000000000 };

struct time {
    uint64_t seconds, nanoseconds;
};

/* The kernel's `struct statx`. */
struct wide {
    uint32_t mask, block_bytes;
    uint64_t attributes;
    uint32_t links, user, group;
    uint16_t mode;
    uint64_t inode, size, blocks, attributes_mask;
    struct time accessed, born, changed, modified;
    uint64_t special_device, device, mount, rest[13];
};

struct request {
    long number;
    int folder, flags;
    const char *path;
    void *out;
};

/* files.c */
long ask(const struct request *request, void *receipt);
int deliver(const struct request *request, struct wide *file);

/* rows.c */
long stat_by_row(const struct request *request);
