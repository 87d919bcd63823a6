/* Repeats the tracer's answers in a container; see `src/tracer/container/answers.rs`.
 *
 * A receipt has a file's row, and what this process may do to it. It holds for as long as the same
 * path leads to the same real file, and the table has announced no change of it. */
#include "attributes.h"

enum { FILES = 4096, WORDS = 1024, READ = 4, ALL_RIGHTS = 7, FOR_REAL_IDS = 010, WITH_MOUNT = 0x1000 };
enum { WRITING = 03 | 0100 | 01000, CLOSE_ON_EXEC = 02000000, OPEN_NO_FOLLOW = 0400000, SHARED = 1 };

struct receipt {
    /* The word is 0 unless the tracer has given it. */
    uint64_t word, serial, user_changes, real_inode, rights;
    uint32_t user, group;
    uint64_t mode, inode;
    struct time accessed, born, changed, modified;
};

/* Each write changes the real time of change, unless the tracer has refused a receipt. */
struct key {
    uint64_t path, mount, device, inode, born, changed;
};

static struct {
    struct key key;
    struct receipt receipt;
} files[FILES];

/* The serials of the table's last changes, or null outside a container. */
static const volatile uint64_t *changes;

/* Nobody waits for this lock. So a signal handler, or a child of `fork`, at worst asks the tracer. */
static char is_locked;
static int try_lock(void) { return !__atomic_test_and_set(&is_locked, __ATOMIC_ACQUIRE); }
static void unlock(void) { __atomic_clear(&is_locked, __ATOMIC_RELEASE); }

void map_changes(void) {
    long file = call(OPENAT, DIRECT(CURRENT_FOLDER), (long)"/quorate/agreed/changes", CLOSE_ON_EXEC, 0, 0, 0);
    if (file < 0) return;
    long address = call(MMAP, 0, WORDS * 8, 1, SHARED, file, 0);
    if (address > 0) changes = (const void *)address;
    call(CLOSE, file, 0, 0, 0, 0, 0);
}

static uint64_t slot_of(const struct key *key) {
    return ((key->path ^ key->inode) * 0x9e3779b97f4a7c15 >> 32) % FILES;
}

static int is_same(const struct key *one, const struct key *other) {
    return one->path == other->path && one->mount == other->mount && one->device == other->device &&
           one->inode == other->inode && one->born == other->born && one->changed == other->changed;
}

static int recall(const struct key *key, struct receipt *receipt) {
    if (!try_lock()) return 0;
    int is_known = is_same(&files[slot_of(key)].key, key);
    *receipt = files[slot_of(key)].receipt;
    unlock();
    return is_known && receipt->user_changes == notes()->user_changes &&
           changes[0] <= receipt->serial && changes[receipt->word % WORDS] <= receipt->serial;
}

static uint64_t nanoseconds(struct time time) { return time.seconds * SECOND + time.nanoseconds; }

static long examine(const struct request *request, struct wide *real, struct key *key) {
    long folder = DIRECT(request->folder), path = (long)request->path;
    long result = call(STATX, folder, path, request->flags | NO_AUTOMOUNT, BASIC_AND_BIRTH, (long)real, 0);
    if (result) return result;
    uint64_t born = nanoseconds(real->born), changed = nanoseconds(real->changed);
    *key = (struct key){hash(request->path), real->mount, real->device, real->inode, born, changed};
    return 0;
}

/* Keeps a receipt, also for the descriptors of its file. */
static void remember(const struct request *request, struct key key, const struct receipt *receipt) {
    struct wide real;
    struct key later;
    if (!receipt->word || receipt->real_inode != key.inode) return;
    /* Another thread may have changed or replaced the file meanwhile. */
    if (examine(request, &real, &later) || !is_same(&key, &later) || !try_lock()) return;
    for (int turn = 0; turn < 2; turn++, key.path = hash("")) {
        files[slot_of(&key)].key = key;
        files[slot_of(&key)].receipt = *receipt;
    }
    unlock();
}

long stat_by_row(const struct request *request) {
    struct wide file;
    struct key key;
    struct receipt receipt;
    long result = changes ? examine(request, &file, &key) : 1;
    if (result) return result == MISSING ? result : ask(request, 0);
    if (!recall(&key, &receipt)) {
        receipt.word = 0;
        result = ask(request, &receipt);
        remember(request, key, &receipt);
        return result;
    }
    file.mask = BASIC_AND_BIRTH | WITH_MOUNT;
    file.user = receipt.user, file.group = receipt.group, file.mode = receipt.mode;
    file.inode = receipt.inode;
    file.accessed = receipt.accessed, file.born = receipt.born;
    file.changed = receipt.changed, file.modified = receipt.modified;
    memset(file.rest, 0, sizeof file.rest);
    return deliver(request, &file) ? 0 : ask(request, 0);
}

/* An `open` that writes always stops, because it may change rows. */
long open_by_row(int folder, const char *path, int flags, int mode) {
    struct request request = {STATX, folder, flags & OPEN_NO_FOLLOW ? NO_FOLLOW : 0, path, 0};
    struct wide file;
    struct key key;
    struct receipt receipt;
    long result = changes && !(flags & WRITING) ? examine(&request, &file, &key) : 1;
    if (result == MISSING) return result;
    if (result) return cancellable_call(OPENAT, folder, (long)path, flags, mode, 0);
    if (recall(&key, &receipt) && receipt.rights & READ) {
        return cancellable_call(OPENAT, DIRECT(folder), (long)path, flags, mode, 0);
    }
    receipt.word = 0;
    result = cancellable_call(OPENAT, ASKING(folder), (long)path, flags, mode, (long)&receipt);
    remember(&request, key, &receipt);
    return result;
}

long agreed_access(const char *path, int wanted) {
    struct request request = {STATX, CURRENT_FOLDER, 0, path, 0};
    struct wide file;
    struct key key;
    struct receipt receipt;
    /* The filter lets a test for existence pass. */
    int stops = is_on() && changes && wanted && !(wanted & ~ALL_RIGHTS);
    long result = stops ? examine(&request, &file, &key) : 1;
    if (result) return finish(result == MISSING ? result : call(ACCESS, (long)path, wanted, 0, 0, 0, 0));
    if (recall(&key, &receipt) && !((wanted | FOR_REAL_IDS) & ~receipt.rights)) return 0;
    receipt.word = 0;
    result = call(FACCESSAT, ASKING(CURRENT_FOLDER), (long)path, wanted, 0, 0, (long)&receipt);
    remember(&request, key, &receipt);
    return finish(result);
}
