/* Repeats the tracer's answers to the `stat` family; see `src/tracer/attributes.rs`. */
#include "attributes.h"

enum { BAD_DESCRIPTOR = -9, BAD_ARGUMENT = -22, MONOTONIC = 1, FILES = 1024, MILLISECOND = 1000000 };

/* The kernel's `struct stat`. */
struct narrow {
    uint64_t device, inode, links;
    uint32_t mode, user;
    uint64_t group, special_device, size, block_bytes, blocks;
    struct time accessed, modified, changed;
    uint64_t rest[3];
};

_Static_assert(sizeof(struct wide) == 256 && sizeof(struct narrow) == 144, "the kernel's sizes");

/* The tracer's leave to repeat a file's identity during one generation. It gives none for a file
 * whose number follows its path, as on an image's overlay. */
struct receipt {
    uint64_t generation, real_inode, inode;
    struct time born;
    /* The owner that this process sees. With 0 changes, the program has no users. */
    uint32_t user, group;
    uint64_t user_changes;
};

/* The path counts, because the tracer decides by its text whether a file is the program's own. */
struct key {
    uint64_t path, mount, device, inode, born;
};

static struct {
    struct key key;
    struct receipt receipt;
} files[FILES];

/* Nobody waits for this lock. So a signal handler, or a child of `fork`, at worst asks the tracer. */
static char is_locked;
static int try_lock(void) { return !__atomic_test_and_set(&is_locked, __ATOMIC_ACQUIRE); }
static void unlock(void) { __atomic_clear(&is_locked, __ATOMIC_RELEASE); }

static uint64_t slot_of(const struct key *key) {
    return ((key->path ^ key->inode) * 0x9e3779b97f4a7c15 >> 32) % FILES;
}

static int is_same(const struct key *one, const struct key *other) {
    return one->path == other->path && one->mount == other->mount && one->device == other->device &&
           one->inode == other->inode && one->born == other->born;
}

static int recall(const struct key *key, struct receipt *receipt) {
    if (!try_lock()) return 0;
    int is_known = is_same(&files[slot_of(key)].key, key);
    *receipt = files[slot_of(key)].receipt;
    unlock();
    return is_known && receipt->generation == notes()->generation &&
           receipt->user_changes == notes()->user_changes;
}

static void remember(const struct key *key, const struct receipt *receipt) {
    if (!try_lock()) return;
    files[slot_of(key)].key = *key;
    files[slot_of(key)].receipt = *receipt;
    unlock();
}

/* Gets the real attributes, without following a last link. */
static long examine(const struct request *request, struct wide *real, struct key *key) {
    int flags = request->flags | NO_FOLLOW | (request->number == STATX ? 0 : NO_AUTOMOUNT);
    long folder = DIRECT(request->folder);
    long result = call(STATX, folder, (long)request->path, flags, BASIC_AND_BIRTH, (long)real, 0);
    if (result) return result;
    uint64_t born = real->born.seconds * SECOND + real->born.nanoseconds;
    *key = (struct key){hash(request->path), real->mount, real->device, real->inode, born};
    return 0;
}

/* Lets the tracer answer. With a receipt, it also says whether the answer may be repeated. */
long ask(const struct request *request, void *receipt) {
    long folder = receipt ? ASKING(request->folder) : request->folder;
    long path = (long)request->path, out = (long)request->out;
    if (request->number == STATX) {
        return call(STATX, folder, path, request->flags, BASIC_AND_BIRTH, out, (long)receipt);
    }
    return call(FSTATAT, folder, path, out, request->flags, 0, (long)receipt);
}

static long length_of(const char *text) {
    long length = 0;
    while (text[length]) length++;
    return length;
}

/* Whether the tracer finds the examined file under the path's last name. For `lstat("link/")`, its
 * number depends on the path instead. */
static int is_plain(const struct request *request, const struct wide *real) {
    int type = real->mode & TYPE;
    if (type != REGULAR && type != FOLDER && !(type == LINK && request->flags & NO_FOLLOW)) return 0;
    long length = length_of(request->path);
    if (!length) return request->folder >= 0;
    return request->path[length - 1] != '/' && request->path[length - 1] != '.';
}

static int is_python(const char *name, long length) {
    return length >= 3 && name[length - 3] == '.' && name[length - 2] == 'p' && name[length - 1] == 'y';
}

/* Before edition 4, Python's sources keep their real time, so the present name of an open file matters. */
static int may_be_python(const struct request *request) {
    if (*request->path) return is_python(request->path, length_of(request->path));
    char link[32] = "/proc/thread-self/fd/", target[512];
    long end = length_of(link);
    for (int rest = request->folder; rest > 9; rest /= 10) end++;
    for (int rest = request->folder; link[end] != '/'; rest /= 10) link[end--] = '0' + rest % 10;
    long length = call(READLINK, (long)link, (long)target, sizeof target, 0, 0, 0);
    return length < 0 || length == sizeof target || is_python(target, length);
}

/* Returns the time of a file that is written now, or 0 if the tracer must answer. */
static uint64_t file_ns(void) {
    struct header header = *(volatile struct header *)(clock_file + HEADER_AT);
    struct file_time file = *(volatile struct file_time *)(clock_file + FILE_TIME_AT);
    if (!header.request || header.check != check_of(header)) return 0;
    if (file.check != file_check_of(header, file)) return 0;
    int (*kernel)(int, struct time *) = *(void **)(clock_file + PRIVATE_AT);
    struct time now;
    if (kernel ? kernel(MONOTONIC, &now) : call(CLOCK_GETTIME, MONOTONIC, (long)&now, 0, 0, 0, 0)) return 0;
    return now.seconds * SECOND + now.nanoseconds < header.lease_end_ns ? file.agreed_ns : 0;
}

/* Turns real attributes into agreed ones, unless only the tracer knows their time. */
static int agree(const struct request *request, const struct receipt *receipt, struct wide *file) {
    int is_written = file->modified.seconds == file->changed.seconds &&
                     file->modified.nanoseconds == file->changed.nanoseconds;
    if (is_written || file->modified.nanoseconds % MILLISECOND) {
        uint64_t now = file_ns();
        if (!now || (!notes()->dates_python && may_be_python(request))) return 0;
        file->modified = (struct time){now / SECOND, now % SECOND};
    }
    file->accessed = file->changed = file->modified;
    file->born = receipt->born;
    file->inode = receipt->inode;
    if (receipt->user_changes) file->user = receipt->user, file->group = receipt->group;
    return 1;
}

int deliver(const struct request *request, struct wide *file) {
    file->device = (uint64_t)DEVICE << 32;
    if ((file->mode & TYPE) == FOLDER) file->size = FOLDER_BYTES;
    file->blocks = (file->size + 4095) / 4096 * 8;
    if (request->number == STATX) return write_out(request->out, file, sizeof *file);
    struct narrow narrow = {
        .device = DEVICE, .inode = file->inode, .links = file->links, .mode = file->mode,
        .user = file->user, .group = file->group, .size = file->size, .block_bytes = file->block_bytes,
        .blocks = file->blocks, .accessed = file->accessed, .modified = file->modified,
        .changed = file->changed,
    };
    return write_out(request->out, &narrow, sizeof narrow);
}

static long answer(const struct request *request) {
    struct wide file;
    struct key key, later;
    struct receipt receipt;
    int has_usual_flags = !(request->flags & ~(NO_FOLLOW | NO_AUTOMOUNT | EMPTY_PATH));
    if (!is_on() || !request->path || !has_usual_flags) return ask(request, 0);
    if (notes()->has_container) return stat_by_row(request);
    long result = examine(request, &file, &key);
    if (result == MISSING) return result;
    if (result || !is_plain(request, &file)) return ask(request, 0);
    if (recall(&key, &receipt)) {
        return agree(request, &receipt, &file) && deliver(request, &file) ? 0 : ask(request, 0);
    }
    receipt.generation = 0;
    result = ask(request, &receipt);
    if (result || !receipt.generation || receipt.real_inode != key.inode) return result;
    /* Another thread may have replaced the file meanwhile, and the new one got its real number. */
    if (!examine(request, &file, &later) && is_same(&key, &later)) remember(&key, &receipt);
    return 0;
}

long agreed_statx(int folder, const char *path, int flags, int mask, void *out) {
    if (mask != BASIC_AND_BIRTH) return finish(call(STATX, folder, (long)path, flags, mask, (long)out, 0));
    return finish(answer(&(struct request){STATX, folder, flags, path, out}));
}

long agreed_fstatat(int folder, const char *path, void *out, int flags) {
    return finish(answer(&(struct request){FSTATAT, folder, flags, path, out}));
}

long agreed_stat(const char *path, void *out) { return agreed_fstatat(CURRENT_FOLDER, path, out, 0); }

long agreed_lstat(const char *path, void *out) { return agreed_fstatat(CURRENT_FOLDER, path, out, NO_FOLLOW); }

long agreed_fstat(int file, void *out) {
    return file < 0 ? finish(BAD_DESCRIPTOR) : agreed_fstatat(file, "", out, EMPTY_PATH);
}

/* Before its version 2.33, programs called these functions of glibc, with the layout 0 or 1. */
long old_fstatat(unsigned layout, int folder, const char *path, void *out, int flags) {
    return layout > 1 ? finish(BAD_ARGUMENT) : agreed_fstatat(folder, path, out, flags);
}

long old_stat(unsigned layout, const char *path, void *out) {
    return old_fstatat(layout, CURRENT_FOLDER, path, out, 0);
}

long old_lstat(unsigned layout, const char *path, void *out) {
    return old_fstatat(layout, CURRENT_FOLDER, path, out, NO_FOLLOW);
}

long old_fstat(unsigned layout, int file, void *out) {
    return layout > 1 ? finish(BAD_ARGUMENT) : agreed_fstat(file, out);
}
